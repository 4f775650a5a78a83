// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"log/slog"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/agent"
)

// Host does the job of one host; an [agent.Agent] does.
type Host interface {
	// Look repairs what it can, and returns the state with the next renewal, even with an error.
	Look(ctx context.Context) (*agent.State, error)
	// Status returns what is installed; with an error, as far as it can be read.
	Status() (*agent.Status, error)
	// Renew renews for these reasons; without any, all certificates.
	Renew(ctx context.Context, reasons []agent.Reason) (*agent.Outcome, error)
	// Superseded reports that a renewal by hand has used a newer configuration.
	Superseded() bool
	// OnSwitch has ready called when new certificates are in place, and nothing has
	// restarted for them yet.
	OnSwitch(ready func())
}

// Clock tells the time and waits for one.
type Clock interface {
	Now() time.Time
	// Elapsed returns a time that cannot be set.
	Elapsed() time.Duration
	// Until waits until the clock shows t, or is set, or ctx ends.
	Until(ctx context.Context, t time.Time) error
}

// Supervisor is told what the daemon does; systemd is one.
type Supervisor interface {
	Ready()               // what waits for us may start
	Status(line string)   // for systemctl status
	Reloading()           // until Ready is called again
	Stopping()            // for good
	Alive()               // the loop goes round
	Extend(time.Duration) // a start or a stop of ours may take that much longer, from now on
}

// How long to wait.
const (
	minAttemptInterval = time.Minute      // between the beginnings of two attempts
	reconcileInterval  = 10 * time.Minute // at what is installed
)

// Daemon keeps the certificates of a host.
type Daemon struct {
	Load       func() (Host, error) // reads the configuration
	Hold       time.Duration        // how long services wait at boot for certificates that can serve
	Reload     <-chan os.Signal     // to read the configuration again
	Clock      Clock
	Supervisor Supervisor
	Log        *slog.Logger
	Hint       Hint
	Fatal      func() error // an error that only a restart of this process ends; may be nil
	News       func()       // is called when a look finds something to report; may be nil

	// Looked receives the State of each look after which no renewal is due. It must not block, and may be nil.
	Looked func(*agent.State)
	// Changed asks for a look before its time; it may be nil.
	Changed <-chan struct{}

	host             Host
	boot             *bootGate
	retry            *retryPolicy
	plan             agent.Plan    // of the last look
	loggedEarlyCause agent.Cause   // of the early renewal that was logged last
	notBefore        time.Duration // when the next attempt may begin, in elapsed time
	lastStatusLine   string        // the line about what is waited for
}

// Run keeps the certificates until ctx ends, which is no error. A configuration that
// cannot be used at the start is one, and what is Fatal.
func (d *Daemon) Run(ctx context.Context) error {
	d.boot = &bootGate{supervisor: d.Supervisor, log: d.Log}
	if err := d.load(); err != nil {
		return err
	}
	ctx = service.WithWaiter(ctx, d.progressFunc())
	defer d.Supervisor.Stopping()
	defer d.boot.releaseAfter(ctx, d.Hold)()
	for ctx.Err() == nil {
		d.Supervisor.Alive()
		if d.host.Superseded() {
			d.reload()
		}
		if d.Fatal != nil {
			if err := d.Fatal(); err != nil {
				return err
			}
		}
		next, soon := d.reconcile(ctx)
		if d.Clock.Now().Before(next) {
			d.wait(ctx, next, soon)
			continue
		}
		d.attemptRenewal(ctx)
	}
	return nil
}

func (d *Daemon) load() error {
	host, err := d.Load()
	if err == nil {
		d.host, d.retry = host, newRetryPolicy(msgRenewalFailed, d.Hint)
		host.OnSwitch(d.boot.onCertificatesInstalled)
	}
	return err
}

// reconcile returns when to renew, and whether to look again before long.
func (d *Daemon) reconcile(ctx context.Context) (next time.Time, recheckSoon bool) {
	state, err := d.host.Look(ctx)
	now := d.Clock.Now()
	earliestAttempt := now.Add(d.notBefore - d.Clock.Elapsed())
	if err != nil { // a renewal may repair it, or says what is wrong
		d.retry.logError(d.Log, "cannot read the installed certificates", agent.EventFailed, err, minAttemptInterval)
	}
	if state.News && d.News != nil {
		d.News()
	}
	d.plan, next = state.Next, state.Next.At
	if validFrom := state.ValidFrom(); now.Before(validFrom) { // by a wrong clock nothing is due, or everything
		next = latest(earliest(validFrom, now.Add(d.retry.remainingClockWait(d.Clock.Elapsed()))), state.HeldUntil)
	} else {
		d.retry.clockDeadline = 0
	}
	if next = latest(next, earliestAttempt); state.Usable(now) && next.After(now) {
		d.boot.release("certificates are installed")
	}
	d.publishStatus(state.Status, next, now)
	if d.Looked != nil && next.After(now) && ctx.Err() == nil { // what the renewal mends in a moment alarms nobody
		d.Looked(state)
	}
	return next, state.Soon || err != nil
}

// wait waits for the time, or for what comes before it: a reload, a change, a clock that is set,
// the next look.
func (d *Daemon) wait(ctx context.Context, next time.Time, recheckSoon bool) {
	debug.FreeOSMemory() // for minutes nothing will need what a look, or a renewal, did
	interval := reconcileInterval
	if recheckSoon {
		interval = minAttemptInterval
	}
	until := earliest(next, d.Clock.Now().Add(interval))
	ctx, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		select {
		case <-d.Changed:
			stop()
		case <-ctx.Done():
		}
	})
	_, received := waitOrReceive(ctx, d.Clock, d.Log, until, d.Reload)
	stop()
	if wg.Wait(); received {
		d.reload()
	}
}

// waitOrReceive waits until the clock shows t, ctx ends, or a message arrives. It waits until the next look at
// most, since the clock may just have been set back.
func waitOrReceive[T any](ctx context.Context, clock Clock, log *slog.Logger, t time.Time, messages <-chan T) (msg T, received bool) {
	waitCtx, stop := context.WithTimeout(ctx, reconcileInterval)
	defer stop()
	done := make(chan error, 1)
	go func() { done <- clock.Until(waitCtx, t) }()
	var err error
	select {
	case err = <-done:
	case msg = <-messages:
		received = true
		stop()
		err = <-done
	}
	if err != nil {
		log.Error("cannot set a timer; checking again later", "error", err)
		sleep(ctx, minAttemptInterval)
	}
	return msg, received
}

// sendLatest replaces the unread message in a channel of size one. Only one goroutine may send.
func sendLatest[T any](ch chan T, msg T) {
	select {
	case <-ch:
	default:
	}
	ch <- msg
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// reload reads the configuration again, and keeps the old one after an error.
func (d *Daemon) reload() {
	d.Supervisor.Reloading()
	defer d.boot.finishReload()
	if err := d.load(); err != nil {
		d.Log.Error("cannot use the new configuration; keeping the old one", d.retry.errorAttrs(err)...)
		return
	}
	d.notBefore = min(d.notBefore, d.Clock.Elapsed()+minAttemptInterval)
	d.Log.Info("configuration reloaded")
}

// attemptRenewal renews once, and says when the next attempt may begin.
func (d *Daemon) attemptRenewal(ctx context.Context) {
	start := d.Clock.Elapsed()
	d.Supervisor.Status("renewing")
	outcome, err := d.host.Renew(ctx, d.plan.Reasons)
	if ctx.Err() != nil && err != nil {
		d.Log.Info("stopped during a renewal", "cause", err)
		return
	}
	if err == nil {
		d.notBefore = start + minAttemptInterval
		d.retry.reset()
		d.Log.Info("renewed", "host", outcome.Host, "generation", outcome.Generation, "restarted", outcome.Restarted, "event", agent.EventRenewed)
		d.boot.release("certificates are renewed")
		return
	}
	status, statusErr := d.host.Status()
	remaining := status.Left(d.Clock.Now())
	d.notBefore = max(start+minAttemptInterval, d.Clock.Elapsed()+d.retry.recordFailure(d.Log, err, remaining))
	if statusErr == nil && status.Usable(d.Clock.Now()) {
		d.boot.release("the installed certificates are valid")
	}
}

func earliest(times ...time.Time) time.Time { return slices.MinFunc(times, time.Time.Compare) }

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }
