// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
)

// These tests simulate days with testing/synctest. They need fakes, because a real host's TPM,
// server and services run on real time.

// fakeHost implements Host and Clock, and records the notifications sent to the supervisor.
type fakeHost struct {
	t             *testing.T
	mu            sync.Mutex
	issuedAt      time.Time // zero if no certificate is installed
	lifetime      time.Duration
	renewResult   func(at time.Time) error // decides the result of Renew; nil means success
	slowService   service.Controller       // service that Renew waits for until the timeout
	earlyCause    agent.Cause              // cause for an early renewal that Reconcile reports
	renewBy       time.Time                // time by which the server wants the next login
	cooldownUntil time.Time
	slack         time.Duration // slack of a regular renewal

	keepSecretsUntil time.Duration   // as measured by Elapsed
	passes           []time.Duration // times of the reconcile passes

	lacksKey     bool // whether the sealed key is lost
	hasThrowaway bool

	superseded  bool
	statusErr   error // error that Status returns
	attempts    []time.Time
	reasons     []agent.Reason // reasons passed to the last Renew call
	onSwitch    func()
	renewWithin time.Duration

	clockOffset  time.Duration // offset of the fake wall clock
	timerDelay   time.Duration // how late WaitUntil's timer fires
	clockChanged chan struct{} // closed by shiftClock

	startedAt     time.Time
	notifications []string
	log           bytes.Buffer
}

func newFakeHost(t *testing.T) *fakeHost {
	return &fakeHost{t: t, lifetime: 24 * time.Hour, clockChanged: make(chan struct{}), startedAt: time.Now()}
}

func (h *fakeHost) Now() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	return time.Now().Add(h.clockOffset)
}

func (h *fakeHost) Elapsed() time.Duration { return time.Since(h.startedAt) }

func (h *fakeHost) WaitUntil(ctx context.Context, t time.Time) error {
	timer := time.NewTimer(t.Sub(h.Now()) + h.timerDelay)
	defer timer.Stop()
	h.mu.Lock()
	set := h.clockChanged
	h.mu.Unlock()
	select {
	case <-ctx.Done():
	case <-timer.C:
	case <-set:
	}
	return nil
}

// shiftClock moves the wall clock forward by d, or back if d is negative.
func (h *fakeHost) shiftClock(d time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.clockOffset += d
	close(h.clockChanged)
	h.clockChanged = make(chan struct{})
}

// withLock calls fn with h.mu held, so that a test can modify the host while the daemon runs.
func (h *fakeHost) withLock(fn func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	fn()
}

func (h *fakeHost) Reconcile(context.Context) (*agent.State, error) {
	status, err := h.Status()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.passes = append(h.passes, h.Elapsed())
	if remaining := h.keepSecretsUntil - h.Elapsed(); remaining > 0 {
		status.Secrets = []secrets.Status{{KeptFor: remaining}}
	}
	next := agent.Plan{At: status.Due(), Slack: h.slack}
	if h.earlyCause != "" {
		next = agent.Plan{At: h.cooldownUntil, Reasons: []agent.Reason{{Cause: h.earlyCause, Certificate: "verifier"}}}
	}
	return &agent.State{Status: status, Next: next}, err
}

func (h *fakeHost) Status() (*agent.Status, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := &agent.Status{RenewBy: h.renewBy, Certificates: []agent.Certificate{{}}, CooldownUntil: h.cooldownUntil}
	if !h.issuedAt.IsZero() {
		c := install.Certificate{Name: "verifier", Serial: "01", NotBefore: h.issuedAt, NotAfter: h.issuedAt.Add(h.lifetime)}
		if h.hasThrowaway {
			c.Serial = hex.EncodeToString([]byte("throwaway"))
		}
		s.Certificates[0] = agent.Certificate{Certificate: c, Key: agent.KeyStatus{NotUnsealed: h.lacksKey}}
		s.NextRenewal = h.issuedAt.Add(h.lifetime / 3 * 2)
	}
	return s, h.statusErr
}

func (h *fakeHost) StartWithThrowaways(context.Context, error) {
	h.withLock(func() { h.hasThrowaway = h.lacksKey })
}

func (h *fakeHost) Renew(ctx context.Context, reasons []agent.Reason) (*agent.Outcome, error) {
	h.attempts = append(h.attempts, time.Now())
	h.reasons = reasons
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

// Ready, Reloading and Stopping record the notification for supervisorLog.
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
func (s fakeSupervisor) Heartbeat()                    {}
func (s fakeSupervisor) ExtendTimeout(d time.Duration) { s.recordNotification("extend " + d.String()) }

func (h *fakeHost) supervisorLog() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return strings.Join(h.notifications, " ")
}

// runDaemon runs d for the duration of fn, and checks that it stops cleanly. It must be called
// inside a synctest bubble.
func (h *fakeHost) runDaemon(d Daemon, fn func()) {
	h.t.Helper()
	ctx, stop := context.WithCancel(h.t.Context())
	d.Clock = h
	d.Supervisor = fakeSupervisor{h}
	d.Log = slog.New(slog.NewTextHandler(&h.log, nil))
	d.Hint = testHint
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
		h.t.Errorf("notifications: %s", h.supervisorLog())
	}
}

// testHint is a simplified version of the hint function in cmd/omen-agent.
func testHint(err error) string {
	if configErr, ok := errors.AsType[*config.Error](err); ok {
		return configErr.Hint
	}
	return errhint.Of(err)
}

// advanceTime advances the synctest clock by d and waits until all goroutines are blocked.
func advanceTime(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// attemptIntervals returns the shortest and the longest time between consecutive attempts.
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
