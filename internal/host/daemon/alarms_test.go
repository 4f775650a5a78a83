// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
)

// pager is a host with a command for alarms.
type pager struct {
	*machine
	*Alarms
	stop   func()
	kept   agent.Told
	runs   []string
	answer error
	hangs  bool
}

func (p *pager) Tell(ctx context.Context, a agent.Alarm) (err error) {
	if a.Level == alarm.None && a.Reason != "resolved" {
		p.t.Errorf("the all-clear repeats the reason %q", a.Reason)
	}
	var hangs bool
	p.change(func() {
		p.runs = append(p.runs, strings.TrimSpace(fmt.Sprint(p.Elapsed(), " ", a.Level, " ", a.Kind, " ", a.Certificate)))
		err, hangs = p.answer, p.hangs
	})
	if hangs {
		return never(ctx)
	}
	return err
}

func (p *pager) Told() agent.Told { return p.kept }

func (p *pager) KeepTold(told agent.Told) {
	p.kept = agent.Told{Last: told.Last, Alarms: slices.Clone(told.Alarms)}
}

// start begins a process, and ends the one before.
func (p *pager) start() {
	p.stop()
	ctx, cancel := context.WithCancel(p.t.Context())
	a, ended := NewAlarms(p.machine, slog.New(slog.NewTextHandler(&p.machine.log, nil)), hint), make(chan struct{})
	p.Alarms, p.stop = a, func() { cancel(); <-ended }
	a.Use(p)
	go func() { defer close(ended); a.Run(ctx) }()
}

// sees has a look find alarms, and lets time go by.
func (p *pager) sees(length time.Duration, alarms ...agent.Alarm) {
	s := &agent.State{Status: new(agent.Status)}
	for _, one := range alarms {
		s.Warn(one)
	}
	p.Looked(s)
	after(length)
}

func expiry(level alarm.Level, certificate, reason string) agent.Alarm {
	return agent.Alarm{Kind: agent.AlarmExpiry, Level: level, Certificate: certificate, Reason: reason}
}

func TestWhenTheAlarmCommandRuns(t *testing.T) {
	web, failing := expiry(alarm.Warning, "web", "4h left"), errors.New("exit status 1")
	fails := func(hosts string) agent.Alarm {
		return agent.Alarm{Kind: agent.AlarmQuarantine, Level: alarm.Warning, Reason: hosts}
	}
	for name, row := range map[string]struct {
		play func(*pager)
		want string
	}{
		"info is told to nobody": {func(p *pager) { p.sees(48*time.Hour, expiry(alarm.Info, "web", "")); p.sees(time.Hour) }, ""},
		"begins, gets more urgent, ends": {func(p *pager) {
			p.sees(time.Hour, web)
			p.sees(time.Hour, expiry(alarm.Warning, "web", "3h left"))
			p.sees(time.Hour, expiry(alarm.Critical, "web", "2h left"))
			p.sees(48*time.Hour, expiry(alarm.Info, "web", "7h left"))
		}, "0s warning expiry web, 2h0m0s critical expiry web, 3h0m0s none expiry web"},
		"daily": {func(p *pager) { p.sees(50*time.Hour, web) }, "0s warning expiry web, 24h0m0s warning expiry web, 48h0m0s warning expiry web"},
		"one a minute, the most urgent first": {func(p *pager) {
			p.sees(time.Second, web, expiry(alarm.Warning, "db", ""), expiry(alarm.Warning, "passes", ""))
			p.sees(time.Hour, expiry(alarm.Warning, "db", ""), expiry(alarm.Critical, "mail", ""))
		}, "0s warning expiry web, 1m0s critical expiry mail, 2m0s warning expiry db, 3m0s none expiry web"},
		"a failure is repeated three times, and the next day": {func(p *pager) {
			p.change(func() { p.answer = failing })
			p.sees(24*time.Hour+45*time.Minute, web)
		}, "0s warning expiry web, 10m0s warning expiry web, 20m0s warning expiry web, 30m0s warning expiry web, " +
			"24h30m0s warning expiry web, 24h40m0s warning expiry web"},
		"until it succeeds": {func(p *pager) {
			p.change(func() { p.answer = failing })
			p.sees(time.Minute, web)
			p.change(func() { p.answer = nil })
			p.sees(time.Hour, web)
		}, "0s warning expiry web, 10m0s warning expiry web"},
		"an end that cannot be told is given up": {func(p *pager) {
			p.sees(time.Hour, web)
			p.change(func() { p.answer = failing })
			p.sees(72 * time.Hour)
		}, "0s warning expiry web, 1h0m0s none expiry web, 1h10m0s none expiry web, 1h20m0s none expiry web, 1h30m0s none expiry web"},
		"a restart repeats nothing, keeps the minute, and hides no end": {func(p *pager) {
			p.sees(time.Second, web)
			p.start()
			p.sees(time.Hour, web, expiry(alarm.Warning, "db", ""))
			p.start()
			after(time.Hour - time.Second) // without a look nothing is over
			p.sees(time.Hour, web)
		}, "0s warning expiry web, 1m0s warning expiry db, 2h0m0s none expiry db"},
		"a run that a stop has cut is repeated": {func(p *pager) {
			p.change(func() { p.hangs = true })
			p.sees(time.Second, web)
			p.change(func() { p.hangs = false })
			p.start()
			p.sees(time.Hour, web)
		}, "0s warning expiry web, 10m0s warning expiry web"},
		"nothing is over while a service starts": {func(p *pager) {
			p.sees(time.Hour, web)
			p.Looked(&agent.State{Status: new(agent.Status), Soon: true})
			after(time.Minute)
			p.sees(time.Hour, web)
		}, "0s warning expiry web"},
		"a clock that is set does not shorten the minute": {func(p *pager) {
			p.sees(time.Second, web)
			p.setClock(-1000 * time.Hour)
			after(time.Hour)
		}, "0s warning expiry web, 1m0s warning expiry web"},
		"another host that fails is news": {func(p *pager) {
			p.sees(time.Hour, fails("web1"))
			p.sees(time.Hour, fails("web1"))
			p.sees(time.Hour, fails("web1; web2"))
		}, "0s warning quarantine, 2h0m0s warning quarantine"},
		"without a command": {func(p *pager) { p.Use(nil); p.sees(time.Hour, web) }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := &pager{machine: newMachine(t), stop: func() {}}
				p.start()
				row.play(p)
				if p.stop(); strings.Join(p.runs, ", ") != row.want {
					t.Errorf("ran at %q,\nnot at %q", strings.Join(p.runs, ", "), row.want)
				}
				if logged := strings.Contains(p.machine.log.String(), `"the alarm command failed" error="exit status 1"`); p.answer != nil && !logged {
					t.Errorf("the log has %s", &p.machine.log)
				}
			})
		})
	}
}

// TestAlarmCommandDelaysNoRenewal, and is not told of a state that a renewal is about to mend.
func TestAlarmCommandDelaysNoRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &pager{machine: newMachine(t), stop: func() {}, hangs: true}
		p.life = 30 * time.Minute
		p.start()
		looked := func(s *agent.State) {
			if s.Certificates[0].Serial == "" {
				t.Error("it is told before the first renewal")
			}
			s.Warn(expiry(alarm.Critical, "web", ""))
			p.Looked(s)
		}
		p.run(Daemon{Looked: looked}, func() { after(45 * time.Minute) })
		if p.stop(); len(p.attempts) != 3 || len(p.runs) != 1 {
			t.Errorf("renewed at %v, told %v", p.attempts, p.runs)
		}
	})
}

func TestChangeAsksForALook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, changed, looks := newMachine(t), make(chan struct{}, 1), 0
		m.issued = time.Now()
		m.run(Daemon{Changed: changed, Looked: func(*agent.State) { m.change(func() { looks++ }) }}, func() {
			changed <- struct{}{}
			after(time.Second)
		})
		if looks != 2 || strings.Contains(m.words(), "reloading") {
			t.Errorf("%d looks; %s", looks, m.words())
		}
	})
}
