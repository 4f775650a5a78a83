// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
)

// Teller is a host with a command for alarms; an [agent.Agent] is one.
type Teller interface {
	// Tell runs the command. The level of an alarm that is over is none.
	Tell(ctx context.Context, a agent.Alarm) error
	// Told returns what KeepTold was given last, also by an earlier process.
	Told() agent.Told
	KeepTold(agent.Told)
}

// When the command runs again for the same alarm.
const (
	alarmReminderInterval = 24 * time.Hour
	alarmRetryInterval    = 10 * time.Minute
	maxAlarmRetries       = 3
)

// Alarms runs a host's command when a warning or a critical alarm begins, gets more urgent or ends,
// and daily while it lasts. It runs beside a [Daemon], and delays no renewal.
type Alarms struct {
	clock          Clock
	log            *slog.Logger
	hint           Hint
	updates        chan alarmSnapshot
	configuredHost Teller // the last argument of Use

	alarmSnapshot
	history   *agent.Told   // nil until it is read
	notBefore time.Duration // when the command may start again, in elapsed time
}

// alarmSnapshot is what the last look has found.
type alarmSnapshot struct {
	host    Teller
	alarms  []agent.Alarm // one for each kind and certificate
	settled bool          // no service is still starting, so that an alarm that is missing is over
}

// NewAlarms returns one that has no host yet.
func NewAlarms(clock Clock, log *slog.Logger, hint Hint) *Alarms {
	return &Alarms{clock: clock, log: log, hint: hint, updates: make(chan alarmSnapshot, 1)}
}

// Use switches to the host of another configuration, or to none. Nothing is told before the next
// look. Use and Looked are called by one goroutine.
func (a *Alarms) Use(host Teller) {
	a.configuredHost = host
	sendLatest(a.updates, alarmSnapshot{})
}

// Looked takes the alarms of a look, which has the most urgent first.
func (a *Alarms) Looked(s *agent.State) {
	snapshot := alarmSnapshot{host: a.configuredHost, settled: !s.Soon}
	for _, current := range s.Alarms {
		if current.Level >= alarm.Warning && !slices.ContainsFunc(snapshot.alarms, matchesAlarm(current)) {
			snapshot.alarms = append(snapshot.alarms, current)
		}
	}
	sendLatest(a.updates, snapshot)
}

func matchesAlarm(a agent.Alarm) func(agent.Alarm) bool {
	return func(b agent.Alarm) bool { return a.Kind == b.Kind && a.Certificate == b.Certificate }
}

// Run runs the command until ctx ends.
func (a *Alarms) Run(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case a.alarmSnapshot = <-a.updates: // of a look while the command ran
		default:
		}
		due, wait := a.nextDue()
		if wait <= 0 {
			a.notify(ctx, due)
		} else if snapshot, received := waitOrReceive(ctx, a.clock, a.log, a.clock.Now().Add(wait), a.updates); received {
			a.alarmSnapshot = snapshot
		}
	}
}

// nextDue returns the most urgent alarm that is due, or how long to wait.
func (a *Alarms) nextDue() (next agent.ToldAlarm, wait time.Duration) {
	if a.host == nil {
		return next, reconcileInterval
	}
	now := a.clock.Now()
	if a.history == nil {
		a.history = new(a.host.Told())
		a.notBefore = a.clock.Elapsed() + remainingDelay(a.history.Last, minAttemptInterval, now)
	}
	wait = reconcileInterval
	for _, candidate := range a.candidates() {
		if delay := timeUntilDue(candidate, now); delay < wait {
			next, wait = candidate, delay
		}
	}
	return next, max(wait, a.notBefore-a.clock.Elapsed())
}

// candidates returns the alarms that last or have ended, each with its last run if that has said the
// same. The most urgent come first, and among them those that have waited longest.
func (a *Alarms) candidates() (all []agent.ToldAlarm) {
	for _, current := range a.alarms {
		last := a.lastNotification(current)
		if needsNewNotification(current, last.Alarm) {
			last = agent.ToldAlarm{}
		}
		last.Alarm = current
		all = append(all, last)
	}
	for _, last := range a.history.Alarms {
		if a.settled && !slices.ContainsFunc(a.alarms, matchesAlarm(last.Alarm)) {
			all = append(all, allClearFor(last))
		}
	}
	slices.SortStableFunc(all, func(a, b agent.ToldAlarm) int { return cmp.Or(cmp.Compare(b.Level, a.Level), a.At.Compare(b.At)) })
	return all
}

// needsNewNotification reports that an alarm says more than was told. The reason of most alarms changes with the
// time. That of a quarantine changes with the hosts that it names.
func needsNewNotification(current, notified agent.Alarm) bool {
	return current.Level > notified.Level || current.Kind == agent.AlarmQuarantine && current.Reason != notified.Reason
}

// resolvedReason is the reason of an all-clear. The alarm's own reason is no longer true.
const resolvedReason = "resolved"

func allClearFor(last agent.ToldAlarm) agent.ToldAlarm {
	if last.Level != alarm.None {
		last = agent.ToldAlarm{Alarm: last.Alarm}
		last.Level = alarm.None
		last.Reason = resolvedReason
	}
	return last
}

func (a *Alarms) lastNotification(target agent.Alarm) agent.ToldAlarm {
	for _, last := range a.history.Alarms {
		if matchesAlarm(target)(last.Alarm) {
			return last
		}
	}
	return agent.ToldAlarm{}
}

func timeUntilDue(n agent.ToldAlarm, now time.Time) time.Duration {
	if needsRetry(n) {
		return remainingDelay(n.At, alarmRetryInterval, now)
	}
	return remainingDelay(n.At, alarmReminderInterval, now)
}

// needsRetry reports that the last run has failed, and is to be repeated.
func needsRetry(n agent.ToldAlarm) bool { return n.Failures > 0 && n.Failures <= maxAlarmRetries }

// remainingDelay returns the rest of a pause that began at a time. If that is in the future, the clock was set
// back, and the pause is over: it could last for years.
func remainingDelay(start time.Time, delay time.Duration, now time.Time) time.Duration {
	if start.After(now) {
		return 0
	}
	return max(0, delay-now.Sub(start))
}

// notify runs the command. The run counts as failed until it has succeeded, in case this process ends.
func (a *Alarms) notify(ctx context.Context, n agent.ToldAlarm) {
	if !needsRetry(n) {
		n.Failures = 0
	}
	n.At, n.Failures = a.clock.Now(), n.Failures+1
	a.history.Last, a.notBefore = n.At, a.clock.Elapsed()+minAttemptInterval
	a.record(n)
	attrs := []any{"kind", string(n.Kind), "level", n.Level, "certificate", n.Certificate}
	if err := a.host.Tell(ctx, n.Alarm); err == nil {
		n.Failures = 0
		a.record(n)
		a.log.Info("ran the alarm command", attrs...)
	} else if ctx.Err() == nil {
		a.log.Error("the alarm command failed", slices.Concat(a.hint.logAttrs(err), attrs, []any{"retries left", maxAlarmRetries + 1 - n.Failures})...)
	}
}

// record notes a run. An alarm is forgotten when its end needs no other run.
func (a *Alarms) record(n agent.ToldAlarm) {
	a.history.Alarms = slices.DeleteFunc(a.history.Alarms, func(last agent.ToldAlarm) bool { return matchesAlarm(n.Alarm)(last.Alarm) })
	if n.Level != alarm.None || needsRetry(n) {
		a.history.Alarms = append(a.history.Alarms, n)
	}
	a.host.KeepTold(*a.history)
}

// logAttrs returns an error with its remedy, for a log.
func (h Hint) logAttrs(err error) []any { return (&retryPolicy{hint: h}).errorAttrs(err) }
