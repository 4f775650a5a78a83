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

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/sleep"
)

// Host inspects and renews the certificates of one host. [agent.Agent] implements it.
type Host interface {
	// Reconcile repairs what it can and returns the host's state, including the plan for the next
	// renewal. It returns a state even if it also returns an error.
	Reconcile(ctx context.Context) (*agent.State, error)
	// Status describes the installed certificates. On error, it returns the part that could be
	// read.
	Status() (*agent.Status, error)
	// Renew renews the certificates listed in reasons, or all certificates if reasons is empty.
	Renew(ctx context.Context, reasons []agent.Reason) (*agent.Outcome, error)
	// StartWithThrowaways lets the services on the way to OpenBao start without their lost keys, if
	// renewErr shows that OpenBao cannot be reached.
	StartWithThrowaways(ctx context.Context, renewErr error)
	// Superseded reports whether the loaded configuration is outdated, for example because a manual
	// renewal has used a newer one.
	Superseded() bool
	// OnSwitch registers a callback that runs after new certificates are installed and before any
	// service is restarted.
	OnSwitch(ready func())
}

// Clock abstracts time so that tests can control it.
type Clock interface {
	Now() time.Time
	// Elapsed returns a monotonic time, which is unaffected by changes to the wall clock.
	Elapsed() time.Duration
	// WaitUntil blocks until the wall clock reaches t, the wall clock is set, or ctx is canceled.
	WaitUntil(ctx context.Context, t time.Time) error
}

// Supervisor receives the daemon's status notifications. [Systemd] implements it.
type Supervisor interface {
	Ready()                      // dependent services may start
	Status(line string)          // sets the text shown by "systemctl status"
	Reloading()                  // a reload is in progress until the next call of Ready
	Stopping()                   // the daemon is shutting down
	Heartbeat()                  // the main loop is making progress
	ExtendTimeout(time.Duration) // extends the daemon's start or stop timeout
}

// Intervals of the main loop.
const (
	minAttemptInterval = time.Minute      // minimum time between the starts of two attempts
	reconcileInterval  = 10 * time.Minute // maximum time between two reconcile passes
)

// Daemon renews a host's certificates whenever they are due. Set the exported fields, then call
// Run.
type Daemon struct {
	Load       func() (Host, error) // loads the configuration
	BootHold   time.Duration        // maximum time that services wait at boot for usable certificates
	Reload     <-chan os.Signal     // triggers a reload of the configuration
	Clock      Clock
	Supervisor Supervisor
	Log        *slog.Logger
	Hint       HintFunc
	// CheckFatal, if set, is called before each reconcile pass. It returns an error if the process
	// must restart.
	CheckFatal func() error
	// OnReportChange, if set, is called when a reconcile pass finds a change to report to OpenBao, or
	// a restriction.
	OnReportChange func()

	// OnReconcile, if set, is called with the state after each reconcile pass, unless a renewal is
	// due. It must not block.
	OnReconcile func(*agent.State)
	// Wake and CheckInNews, if set, trigger a reconcile pass ahead of schedule.
	Wake, CheckInNews <-chan struct{}
	// Installed, if set, signals that a command may have installed certificates. It triggers a
	// reconcile pass and shortens any backoff, which the new certificates might not outlast.
	Installed <-chan struct{}

	host             Host
	boot             *bootGate
	retry            *retryPolicy
	plan             agent.Plan     // renewal plan from the last reconcile pass
	loggedEarlyCause agent.Cause    // cause of the last early renewal that was logged
	notBefore        time.Duration  // earliest start of the next attempt, as measured by Clock.Elapsed
	spreadUntil      *time.Duration // see startupDelay; nil before the first reconcile pass
	lastStatusLine   string         // last line sent to Supervisor.Status
}

// Run renews certificates until ctx is canceled, and then returns nil. It returns an error if the
// initial configuration cannot be loaded, or if CheckFatal returns one.
func (d *Daemon) Run(ctx context.Context) error {
	d.boot = &bootGate{supervisor: d.Supervisor, log: d.Log}
	if err := d.load(); err != nil {
		return err
	}
	ctx = service.WithProgress(ctx, d.progressFunc())
	defer d.Supervisor.Stopping()
	stopBootTimer := d.boot.releaseAfter(ctx, d.BootHold)
	defer stopBootTimer()
	for ctx.Err() == nil {
		d.Supervisor.Heartbeat()
		if d.host.Superseded() {
			d.reload()
		}
		if d.CheckFatal != nil {
			if err := d.CheckFatal(); err != nil {
				return err
			}
		}
		next, interval := d.reconcile(ctx)
		if d.Clock.Now().Before(next) {
			d.wait(ctx, next, interval)
			continue
		}
		d.attemptRenewal(ctx)
	}
	return nil
}

func (d *Daemon) load() error {
	host, err := d.Load()
	if err != nil {
		return err
	}
	d.host = host
	d.retry = newRetryPolicy(msgRenewalFailed, d.Hint)
	host.OnSwitch(d.boot.onCertificatesInstalled)
	return nil
}

// reconcile runs one reconcile pass. It returns the time of the next renewal attempt, and the
// longest time until the next pass.
func (d *Daemon) reconcile(ctx context.Context) (next time.Time, interval time.Duration) {
	state, err := d.host.Reconcile(ctx)
	now := d.Clock.Now()
	earliestAttempt := now.Add(d.notBefore - d.Clock.Elapsed())
	// Log the error and continue. A renewal may repair the files, and otherwise reports what is
	// wrong.
	if err != nil {
		d.retry.logError(d.Log, "cannot read the installed certificates", agent.EventFailed, err, minAttemptInterval)
	}
	// Check-ins notice the end of a restriction, and repeat quickly once one of them has met it.
	if (state.ReportChanged || state.Restriction != "") && d.OnReportChange != nil {
		d.OnReportChange()
	}
	d.plan = state.Next
	next = state.Next.At
	// If the installed certificates are not valid yet, the clock is wrong and the plan is
	// meaningless. Wait a limited time for the clock to be set.
	if validFrom := state.ValidFrom(); now.Before(validFrom) {
		clockDeadline := now.Add(d.retry.remainingClockWait(d.Clock.Elapsed()))
		next = latest(earliest(validFrom, clockDeadline), state.CooldownUntil)
	} else {
		d.retry.clockDeadline = 0
	}
	next = latest(next, earliestAttempt)
	if delay := d.startupDelay(); delay > 0 {
		next = latest(next, now.Add(delay))
	}
	if state.Usable(now) && (next.After(now) || d.plan.Slack > 0) {
		d.boot.release("certificates are installed")
	}
	d.publishStatus(state.Status, next, now)
	// Skip the callback if a renewal is due, to avoid alarms about a state that the renewal is
	// about to fix.
	if d.OnReconcile != nil && next.After(now) && ctx.Err() == nil {
		d.OnReconcile(state)
	}
	return next, intervalAfter(state, err)
}

// intervalAfter returns the longest time until the next reconcile pass, given the results of this pass.
func intervalAfter(state *agent.State, err error) time.Duration {
	interval := reconcileInterval
	if state.RecheckSoon || err != nil || slices.ContainsFunc(state.Alarms, mayEndUnnoticed) {
		interval = minAttemptInterval
	}
	if remaining := state.SecretsKeptFor(); remaining > 0 { // a pass removes the secrets
		interval = min(interval, remaining)
	}
	return interval
}

// mayEndUnnoticed reports whether an operator can end an alarm without running omen-agent.
func mayEndUnnoticed(a agent.Alarm) bool {
	return a.Level >= alarm.Warning && slices.Contains([]agent.AlarmKind{agent.AlarmNotServed, agent.AlarmSecret, agent.AlarmSetup, agent.AlarmMissing}, a.Kind)
}

// startupDelay returns how much longer to postpone a renewal that was already due when the daemon
// started, so that hosts that boot together do not renew together. An urgent renewal never waits.
func (d *Daemon) startupDelay() time.Duration {
	elapsed := d.Clock.Elapsed()
	if d.spreadUntil == nil {
		d.spreadUntil = new(elapsed)
		if d.plan.Slack > 0 {
			*d.spreadUntil += randomDuration(min(d.plan.Slack, checkInJitter))
		}
	}
	return min(*d.spreadUntil-elapsed, d.plan.Slack)
}

// wait blocks until next, or until the next reconcile pass is due. It returns early on a reload
// signal, a message on d.Wake, d.CheckInNews or d.Installed, or a change of the wall clock.
func (d *Daemon) wait(ctx context.Context, next time.Time, interval time.Duration) {
	// The daemon is about to idle for minutes, so return the memory of the last pass or renewal to
	// the OS.
	debug.FreeOSMemory()
	until := earliest(next, d.Clock.Now().Add(interval))
	ctx, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		select {
		case <-d.Wake:
			stop()
		case <-d.Installed:
			d.shortenBackoff()
			stop()
		case <-d.CheckInNews:
			stop()
		case <-ctx.Done():
		}
	})
	_, received := waitOrReceive(ctx, d.Clock, d.Log, until, d.Reload)
	stop()
	wg.Wait()
	if received {
		d.reload()
	}
}

// waitOrReceive blocks until the clock reaches t, ctx is canceled, or a message arrives. It waits
// at most reconcileInterval, because the clock may have been set back after t was computed.
func waitOrReceive[T any](ctx context.Context, clock Clock, log *slog.Logger, t time.Time, messages <-chan T) (msg T, received bool) {
	waitCtx, stop := context.WithTimeout(ctx, reconcileInterval)
	defer stop()
	done := make(chan error, 1)
	go func() { done <- clock.WaitUntil(waitCtx, t) }()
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
		sleep.For(ctx, minAttemptInterval)
	}
	return msg, received
}

// sendLatest sends msg on a channel with capacity 1, replacing any unread message. Only one
// goroutine may send on ch.
func sendLatest[T any](ch chan T, msg T) {
	select {
	case <-ch:
	default:
	}
	ch <- msg
}

// reload loads the configuration again. If that fails, the daemon keeps the old configuration.
func (d *Daemon) reload() {
	d.Supervisor.Reloading()
	defer d.boot.finishReload()
	if err := d.load(); err != nil {
		d.Log.Error("cannot use the new configuration; keeping the old one", d.Hint.logAttrs(err)...)
		return
	}
	d.shortenBackoff()
	d.Log.Info("configuration reloaded")
}

// shortenBackoff allows the next renewal attempt within minAttemptInterval.
func (d *Daemon) shortenBackoff() {
	d.notBefore = min(d.notBefore, d.Clock.Elapsed()+minAttemptInterval)
}

// attemptRenewal tries to renew once, and sets d.notBefore to the earliest time for the next
// attempt.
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
	d.host.StartWithThrowaways(ctx, err)
	status, statusErr := d.host.Status()
	remaining := status.RemainingValidity(d.Clock.Now())
	if status.HasThrowaway() { // clients reject it, like an expired certificate
		remaining = 0
	}
	failedAt := d.Clock.Elapsed()
	d.retry.delayCap = nil
	if !status.EarliestExpiry().IsZero() {
		// Clients reject an expired certificate, so no delay may reach far beyond the expiry.
		limit := remaining + maxExpiredInterval - (failedAt - start)
		d.retry.delayCap = func() time.Duration { return limit - randomDuration(minAttemptInterval) }
	}
	if isBootRefusal(err) && (status.HasThrowaway() || !status.Usable(d.Clock.Now())) {
		// Services are down until an operator accepts the boot, so notice that soon.
		d.retry.delayCap = func() time.Duration { return minAttemptInterval }
	}
	delay := d.retry.recordFailure(d.Log, err, remaining)
	d.notBefore = max(start+minAttemptInterval, failedAt+delay)
	if statusErr == nil && status.Usable(d.Clock.Now()) {
		d.boot.release("the installed certificates are valid")
	}
	if agent.IsRestricted(err) {
		d.boot.release("the Keylime agent must start before the host gets its certificates")
	}
}

func earliest(times ...time.Time) time.Time { return slices.MinFunc(times, time.Time.Compare) }

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }
