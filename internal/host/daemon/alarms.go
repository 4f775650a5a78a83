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
	remindAfter = 24 * time.Hour
	retryAfter  = 10 * time.Minute
	retries     = 3
)

// Alarms runs a host's command when a warning or a critical alarm begins, gets more urgent or ends,
// and daily while it lasts. It runs beside a [Daemon], and delays no renewal.
type Alarms struct {
	clock Clock
	log   *slog.Logger
	hint  Hint
	next  chan alarmNews
	used  Teller // the last argument of Use

	alarmNews
	told      *agent.Told   // nil until it is read
	notBefore time.Duration // when the command may start again, in elapsed time
}

// alarmNews is what the last look has found.
type alarmNews struct {
	host    Teller
	alarms  []agent.Alarm // one for each kind and certificate
	settled bool          // no service is still starting, so that an alarm that is missing is over
}

// NewAlarms returns one that has no host yet.
func NewAlarms(clock Clock, log *slog.Logger, hint Hint) *Alarms {
	return &Alarms{clock: clock, log: log, hint: hint, next: make(chan alarmNews, 1)}
}

// Use switches to the host of another configuration, or to none. Nothing is told before the next
// look. Use and Looked are called by one goroutine.
func (a *Alarms) Use(host Teller) {
	a.used = host
	tellLast(a.next, alarmNews{})
}

// Looked takes the alarms of a look, which has the most urgent first.
func (a *Alarms) Looked(s *agent.State) {
	news := alarmNews{host: a.used, settled: !s.Soon}
	for _, one := range s.Alarms {
		if one.Level >= alarm.Warning && !slices.ContainsFunc(news.alarms, sameAs(one)) {
			news.alarms = append(news.alarms, one)
		}
	}
	tellLast(a.next, news)
}

func sameAs(a agent.Alarm) func(agent.Alarm) bool {
	return func(b agent.Alarm) bool { return a.Kind == b.Kind && a.Certificate == b.Certificate }
}

// Run runs the command until ctx ends.
func (a *Alarms) Run(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case a.alarmNews = <-a.next: // of a look while the command ran
		default:
		}
		one, wait := a.plan()
		if wait <= 0 {
			a.tell(ctx, one)
		} else if news, told := await(ctx, a.clock, a.log, a.clock.Now().Add(wait), a.next); told {
			a.alarmNews = news
		}
	}
}

// plan returns the most urgent alarm that is due, or how long to wait.
func (a *Alarms) plan() (first agent.ToldAlarm, wait time.Duration) {
	if a.host == nil {
		return first, lookAgain
	}
	now := a.clock.Now()
	if a.told == nil {
		a.told = new(a.host.Told())
		a.notBefore = a.clock.Elapsed() + left(a.told.Last, atLeast, now)
	}
	wait = lookAgain
	for _, one := range a.candidates() {
		if after := dueIn(one, now); after < wait {
			first, wait = one, after
		}
	}
	return first, max(wait, a.notBefore-a.clock.Elapsed())
}

// candidates returns the alarms that last or have ended, each with its last run if that has said the
// same. The most urgent come first, and among them those that have waited longest.
func (a *Alarms) candidates() (all []agent.ToldAlarm) {
	for _, one := range a.alarms {
		last := a.lastOf(one)
		if isNews(one, last.Alarm) {
			last = agent.ToldAlarm{}
		}
		last.Alarm = one
		all = append(all, last)
	}
	for _, last := range a.told.Alarms {
		if a.settled && !slices.ContainsFunc(a.alarms, sameAs(last.Alarm)) {
			all = append(all, ended(last))
		}
	}
	slices.SortStableFunc(all, func(a, b agent.ToldAlarm) int { return cmp.Or(cmp.Compare(b.Level, a.Level), a.At.Compare(b.At)) })
	return all
}

// isNews reports that an alarm says more than was told. The reason of most alarms changes with the
// time. That of a quarantine changes with the hosts that it names.
func isNews(now, told agent.Alarm) bool {
	return now.Level > told.Level || now.Kind == agent.AlarmQuarantine && now.Reason != told.Reason
}

// resolved is the reason of an all-clear. The alarm's own reason is no longer true.
const resolved = "resolved"

func ended(last agent.ToldAlarm) agent.ToldAlarm {
	if last.Level != alarm.None {
		last = agent.ToldAlarm{Alarm: last.Alarm}
		last.Level = alarm.None
		last.Reason = resolved
	}
	return last
}

func (a *Alarms) lastOf(one agent.Alarm) agent.ToldAlarm {
	for _, last := range a.told.Alarms {
		if sameAs(one)(last.Alarm) {
			return last
		}
	}
	return agent.ToldAlarm{}
}

func dueIn(one agent.ToldAlarm, now time.Time) time.Duration {
	if retried(one) {
		return left(one.At, retryAfter, now)
	}
	return left(one.At, remindAfter, now)
}

// retried reports that the last run has failed, and is to be repeated.
func retried(one agent.ToldAlarm) bool { return one.Failures > 0 && one.Failures <= retries }

// left returns the rest of a pause that began at a time. If that is in the future, the clock was set
// back, and the pause is over: it could last for years.
func left(began time.Time, pause time.Duration, now time.Time) time.Duration {
	if began.After(now) {
		return 0
	}
	return max(0, pause-now.Sub(began))
}

// tell runs the command. The run counts as failed until it has succeeded, in case this process ends.
func (a *Alarms) tell(ctx context.Context, one agent.ToldAlarm) {
	if !retried(one) {
		one.Failures = 0
	}
	one.At, one.Failures = a.clock.Now(), one.Failures+1
	a.told.Last, a.notBefore = one.At, a.clock.Elapsed()+atLeast
	a.keep(one)
	about := []any{"kind", string(one.Kind), "level", one.Level, "certificate", one.Certificate}
	if err := a.host.Tell(ctx, one.Alarm); err == nil {
		one.Failures = 0
		a.keep(one)
		a.log.Info("ran the alarm command", about...)
	} else if ctx.Err() == nil {
		a.log.Error("the alarm command failed", slices.Concat(a.hint.words(err), about, []any{"retries left", retries + 1 - one.Failures})...)
	}
}

// keep notes a run. An alarm is forgotten when its end needs no other run.
func (a *Alarms) keep(one agent.ToldAlarm) {
	a.told.Alarms = slices.DeleteFunc(a.told.Alarms, func(last agent.ToldAlarm) bool { return sameAs(one.Alarm)(last.Alarm) })
	if one.Level != alarm.None || retried(one) {
		a.told.Alarms = append(a.told.Alarms, one)
	}
	a.host.KeepTold(*a.told)
}

// words returns an error with its remedy, for a log.
func (h Hint) words(err error) []any { return (&pace{hint: h}).remedy(err) }
