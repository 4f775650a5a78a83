// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/util/errhint"
)

// These tests run days in a moment: the real host could not, whose TPM, server and
// services go by the clock outside.

// fakeHost is a host, its clock, and who is told.
type fakeHost struct {
	t             *testing.T
	mu            sync.Mutex
	issuedAt      time.Time // when the certificate was made; zero: nothing is installed
	lifetime      time.Duration
	renewResult   func(at time.Time) error // of a renewal
	slowService   service.Controller       // waited for in a renewal
	earlyCause    agent.Cause              // that a look finds
	renewBy       time.Time                // when the server wants a login
	cooldownUntil time.Time

	superseded  bool
	statusErr   error // of Status
	attempts    []time.Time
	reasons     []agent.Reason // of the last attempt
	onSwitch    func()
	renewWithin time.Duration

	clockOffset time.Duration // of the clock
	timerDelay  time.Duration // its timers are
	clockSet    chan struct{} // closed when the clock is set

	startedAt     time.Time
	notifications []string
	log           bytes.Buffer
}

func newFakeHost(t *testing.T) *fakeHost {
	return &fakeHost{t: t, lifetime: 24 * time.Hour, clockSet: make(chan struct{}), startedAt: time.Now()}
}

func (h *fakeHost) Now() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	return time.Now().Add(h.clockOffset)
}

func (h *fakeHost) Elapsed() time.Duration { return time.Since(h.startedAt) }

func (h *fakeHost) Until(ctx context.Context, t time.Time) error {
	timer := time.NewTimer(t.Sub(h.Now()) + h.timerDelay)
	defer timer.Stop()
	h.mu.Lock()
	set := h.clockSet
	h.mu.Unlock()
	select {
	case <-ctx.Done():
	case <-timer.C:
	case <-set:
	}
	return nil
}

// shiftClock puts the clock forward, or back.
func (h *fakeHost) shiftClock(d time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.clockOffset += d
	close(h.clockSet)
	h.clockSet = make(chan struct{})
}

// withLock changes what the host is while the daemon runs.
func (h *fakeHost) withLock(fn func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	fn()
}

func (h *fakeHost) Look(context.Context) (*agent.State, error) {
	status, err := h.Status()
	h.mu.Lock()
	defer h.mu.Unlock()
	next := agent.Plan{At: status.Due()}
	if h.earlyCause != "" {
		next = agent.Plan{At: h.cooldownUntil, Reasons: []agent.Reason{{Cause: h.earlyCause, Certificate: "verifier"}}}
	}
	return &agent.State{Status: status, Next: next}, err
}

func (h *fakeHost) Status() (*agent.Status, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := &agent.Status{Record: agent.Record{RenewBy: h.renewBy}, Certificates: []agent.Certificate{{}}, HeldUntil: h.cooldownUntil}
	if !h.issuedAt.IsZero() {
		c := install.Certificate{Name: "verifier", Serial: "01", NotBefore: h.issuedAt, NotAfter: h.issuedAt.Add(h.lifetime)}
		s.Certificates[0] = agent.Certificate{Certificate: c}
		s.NextRenewal = h.issuedAt.Add(h.lifetime / 3 * 2)
	}
	return s, h.statusErr
}

func (h *fakeHost) Renew(ctx context.Context, reasons []agent.Reason) (*agent.Outcome, error) {
	h.attempts, h.reasons = append(h.attempts, time.Now()), reasons
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if h.slowService != nil {
		if err := service.Await(context.WithoutCancel(ctx), h.slowService, blockUntilDone); !errors.Is(err, context.DeadlineExceeded) {
			h.t.Errorf("waited for a service: %v", err)
		}
	}
	if h.renewResult != nil {
		if err := h.renewResult(time.Now()); err != nil {
			return nil, err
		}
	}
	now := h.Now()
	h.withLock(func() { h.earlyCause, h.issuedAt = "", now })
	h.onSwitch()
	o := &agent.Outcome{Host: "spire"}
	if h.renewWithin > 0 {
		h.withLock(func() { h.renewBy = now.Add(h.renewWithin) })
	}
	return o, nil
}

func blockUntilDone(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }

func (h *fakeHost) Superseded() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.superseded
}

func (h *fakeHost) OnSwitch(ready func()) { h.onSwitch = ready }

// What the supervisor is told, without the lines for people.
func (h *fakeHost) Ready()     { h.recordNotification("ready") }
func (h *fakeHost) Reloading() { h.recordNotification("reloading") }
func (h *fakeHost) Stopping()  { h.recordNotification("stopping") }
func (h *fakeHost) recordNotification(name string) {
	h.mu.Lock()
	h.notifications = append(h.notifications, name)
	h.mu.Unlock()
}

type fakeSupervisor struct{ *fakeHost }

func (s fakeSupervisor) Status(line string) {
	if strings.Contains(line, "waiting for the clock") {
		s.recordNotification("clock")
	}
}
func (s fakeSupervisor) Alive()                 {}
func (s fakeSupervisor) Extend(d time.Duration) { s.recordNotification("extend " + d.String()) }

func (h *fakeHost) supervisorLog() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return strings.Join(h.notifications, " ")
}

// runDaemon runs the daemon while act happens, in time that takes none.
func (h *fakeHost) runDaemon(d Daemon, fn func()) {
	h.t.Helper()
	ctx, stop := context.WithCancel(h.t.Context())
	d.Clock, d.Supervisor = h, fakeSupervisor{h}
	d.Log, d.Hint = slog.New(slog.NewTextHandler(&h.log, nil)), testHint
	if d.Load == nil {
		d.Load = func() (Host, error) { return h, nil }
	}
	done := make(chan error, 1)
	go func() { done <- d.Run(ctx) }()
	synctest.Wait()
	fn()
	stop()
	if err := <-done; err != nil {
		h.t.Errorf("run: %v", err)
	}
	if !strings.HasSuffix(h.supervisorLog(), "stopping") {
		h.t.Errorf("told: %s", h.supervisorLog())
	}
}

// testHint is a remedy as the command knows it.
func testHint(err error) string {
	var configErr *config.Error
	if errors.As(err, &configErr) {
		return configErr.Hint
	}
	return errhint.Of(err)
}

// advanceTime lets time go by.
func advanceTime(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// attemptIntervals are the times between attempts.
func (h *fakeHost) attemptIntervals() (shortest, longest time.Duration) {
	for i := 1; i < len(h.attempts); i++ {
		gap := h.attempts[i].Sub(h.attempts[i-1])
		if shortest == 0 || gap < shortest {
			shortest = gap
		}
		longest = max(longest, gap)
	}
	return shortest, longest
}
