// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/quarantine"
	"funlab.casa/omen/internal/agent"
	"funlab.casa/omen/internal/alarm"
	"funlab.casa/omen/internal/bao"
	"funlab.casa/omen/internal/plain"
)

// Warden is a host that may ask Keylime, and have other hosts quarantined; an [agent.Warden] is one.
type Warden interface {
	// Failing returns the agents that the verifier has failed, each with the reason.
	Failing(ctx context.Context) (map[string]string, error)
	// TPMOf returns the TPM that an agent has proven to have, or [agent.ErrNoTPM].
	TPMOf(ctx context.Context, agent string) (attest.TPMID, error)
	LogIn(ctx context.Context) (*bao.Session, error)
	Quarantine(ctx context.Context, s *bao.Session, r quarantine.Request) (quarantine.Answer, error)
	// Raise replaces the alarms about Keylime.
	Raise([]agent.Alarm) error
}

// Numbers of looks at the verifier, which are a minute apart.
const (
	enough   = 3  // that have to find an agent failed
	window   = 5  // among the last so many
	askAgain = 10 // until OpenBao is asked again about an agent that still fails: somebody may have enabled its host
	tooQuiet = 10 // without an answer, until that is an alarm
)

// Bounds of one look.
const (
	mostAccused = 32
	mostNamed   = 3 // in the alarm
	lookTimeout = 3 * time.Minute
)

// Quarantines has the hosts quarantined that Keylime's verifier fails. It runs beside a [Daemon],
// and stops no renewal. The auth method keeps the limit on their number.
type Quarantines struct {
	clock   Clock
	log     *slog.Logger
	hint    Hint
	next    chan Warden
	changed chan struct{}

	host            Warden
	suspects        map[string]*suspect // by the name of the agent
	looks, answered int                 // since the host has asked for quarantines
	quiet           int                 // looks since the verifier last answered
	raised          *[]agent.Alarm      // nil before the first time
}

// suspect is an agent that one of the last looks has found failed.
type suspect struct {
	name, why string
	failed    []sighting // within the window
	due       int        // the look from which on OpenBao may be asked
	out       bool       // its host could not log in when OpenBao last answered
	level     alarm.Level
	note      string // what has become of it, for the alarm
}

// sighting is a look by its number and its elapsed time.
type sighting struct {
	look int
	at   time.Duration
}

// NewQuarantines returns one that has no host yet.
func NewQuarantines(clock Clock, log *slog.Logger, hint Hint) *Quarantines {
	return &Quarantines{
		clock: clock, log: log, hint: hint, next: make(chan Warden, 1), changed: make(chan struct{}, 1), suspects: map[string]*suspect{},
	}
}

// Use switches to the host of another configuration, or to none. One goroutine calls it.
func (q *Quarantines) Use(host Warden) { tellLast(q.next, host) }

// Changed receives when other alarms have been raised.
func (q *Quarantines) Changed() <-chan struct{} { return q.changed }

// Run looks at the verifier each minute until ctx ends.
func (q *Quarantines) Run(ctx context.Context) {
	for due := q.clock.Elapsed(); ctx.Err() == nil; {
		wait := due - q.clock.Elapsed()
		if q.host == nil {
			q.suspects, q.looks, q.answered, q.quiet, q.raised, wait = map[string]*suspect{}, 0, 0, 0, nil, lookAgain
		}
		if wait <= 0 {
			q.Look(ctx)
			due = q.clock.Elapsed() + atLeast
		} else if host, told := await(ctx, q.clock, q.log, q.clock.Now().Add(wait), q.next); told {
			q.host = host
		}
	}
}

// Look asks the verifier once, and acts on what the last looks have found. It must not be called
// beside Run.
func (q *Quarantines) Look(ctx context.Context) {
	select {
	case q.host = <-q.next:
	default:
	}
	if q.host == nil {
		return
	}
	bounded, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	q.looks++
	if failing, err := q.host.Failing(bounded); err == nil {
		q.count(failing)
		q.accuse(bounded)
	} else if q.quiet++; q.quiet == 1 && ctx.Err() == nil || q.quiet == tooQuiet {
		q.log.Warn("cannot ask Keylime's verifier which hosts it fails", q.hint.words(err)...)
	}
	if ctx.Err() == nil && (q.raised != nil || q.answered >= enough || q.quiet >= tooQuiet) { // until then those of the last process stand
		q.raise()
	}
}

// count adds an answer of the verifier to the window, and forgets the agents that have left it.
func (q *Quarantines) count(failing map[string]string) {
	q.answered, q.quiet = q.answered+1, 0
	for name, why := range failing {
		s := cmp.Or(q.suspects[name], &suspect{name: name})
		q.suspects[name], s.why, s.failed = s, why, append(s.failed, sighting{q.looks, q.clock.Elapsed()})
	}
	maps.DeleteFunc(q.suspects, func(_ string, s *suspect) bool {
		s.failed = slices.DeleteFunc(s.failed, func(one sighting) bool { return one.look <= q.looks-window })
		return len(s.failed) == 0
	})
}

// accuse asks OpenBao about the agents that have failed often enough, and fail now. Those that have
// waited longest come first.
func (q *Quarantines) accuse(ctx context.Context) {
	due := slices.DeleteFunc(slices.Collect(maps.Values(q.suspects)), func(s *suspect) bool {
		return len(s.failed) < enough || s.failed[len(s.failed)-1].look != q.looks || s.due > q.looks
	})
	slices.SortFunc(due, func(a, b *suspect) int { return cmp.Or(cmp.Compare(a.due, b.due), cmp.Compare(a.name, b.name)) })
	logIn := sync.OnceValues(func() (*bao.Session, error) { return q.host.LogIn(ctx) })
	for _, s := range due[:min(len(due), mostAccused)] {
		if errors.Is(ctx.Err(), context.Canceled) {
			return
		}
		before := s.note
		s.due = q.looks + askAgain
		if err := q.accuseOne(ctx, s, logIn); err != nil {
			q.notAsked(s, err)
		}
		if s.note != before { // the alarm names only a few
			q.log.Info("Keylime fails an agent", "agent", s.name, "reason", s.why, "outcome", s.note)
		}
	}
}

func (q *Quarantines) accuseOne(ctx context.Context, s *suspect, logIn func() (*bao.Session, error)) error {
	id, err := q.host.TPMOf(ctx, s.name)
	if err != nil {
		return err
	}
	session, err := logIn()
	if err != nil && s.out && !agent.Refused(err) {
		return nil // while OpenBao is away nobody enables a host
	} else if err != nil {
		return err
	}
	r := quarantine.Request{
		TPMID: id, Reason: fmt.Sprintf("Keylime failed it (%d of %d looks): %s", len(s.failed), window, s.why),
		FailingFor: int((q.clock.Elapsed()-s.failed[0].at)/time.Second) + 1,
	}
	answer, err := q.host.Quarantine(ctx, session, r)
	if err == nil {
		q.settle(s, r, answer)
	}
	return err
}

// settle notes what OpenBao has answered.
func (q *Quarantines) settle(s *suspect, r quarantine.Request, answer quarantine.Answer) {
	s.level, s.note = alarm.Warning, answer.Host
	s.out = slices.Contains([]quarantine.Outcome{quarantine.Done, quarantine.Already, quarantine.Disabled}, answer.Outcome)
	switch answer.Outcome {
	case quarantine.Done:
		q.log.Warn("quarantined a host", "event", agent.EventQuarantined, "host", answer.Host, "agent", s.name, "reason", r.Reason)
		fallthrough
	case quarantine.Already:
		s.note += ", which is quarantined"
	case quarantine.Disabled:
		s.note += ", which is disabled"
	case quarantine.Own:
		s.note += ", which does not quarantine itself"
	case quarantine.Enabled:
		s.note, s.failed, s.due = s.note+", which was enabled and is about to be quarantined again", nil, 0
	case quarantine.Unknown:
		s.note = fmt.Sprintf("agent %s, but no host has %s among its tpm_ids", s.name, r.TPMID)
	case quarantine.Stopped:
		s.level, s.note = alarm.Critical, fmt.Sprintf("%s, which stays active: quarantines have stopped after %d in an hour", s.note, quarantine.PerHour)
	}
}

// notAsked notes why OpenBao has not decided. What may pass by itself is tried at the next look.
func (q *Quarantines) notAsked(s *suspect, err error) {
	if errors.Is(err, agent.ErrNoTPM) {
		s.level, s.note = alarm.Warning, fmt.Sprintf("agent %s, but %v", s.name, err)
		return
	}
	if !agent.Refused(err) && !errors.Is(err, agent.ErrMayNotQuarantine) {
		s.due = q.looks + 1
	}
	if failed := "agent " + s.name + ", whose host cannot be quarantined: "; !strings.HasPrefix(s.note, failed) { // the words of an error vary
		s.level, s.note = alarm.Critical, failed+plain.Short(err.Error(), 200)
		q.log.Error("cannot quarantine the host of an agent", append(q.hint.words(err), "agent", s.name)...)
	}
}

// raise stores the alarms if they have changed.
func (q *Quarantines) raise() {
	alarms := q.alarms()
	if q.raised != nil && slices.Equal(alarms, *q.raised) {
		return
	}
	if err := q.host.Raise(alarms); err != nil {
		q.log.Error("cannot save the alarms about Keylime", "error", err)
		return
	}
	q.raised = &alarms
	tellLast(q.changed, struct{}{})
}

func (q *Quarantines) alarms() (all []agent.Alarm) {
	noted := slices.DeleteFunc(slices.Collect(maps.Values(q.suspects)), func(s *suspect) bool { return s.note == "" })
	slices.SortFunc(noted, func(a, b *suspect) int { return cmp.Or(cmp.Compare(b.level, a.level), cmp.Compare(a.note, b.note)) })
	if len(noted) > 0 {
		all = append(all, agent.Alarm{Kind: agent.AlarmQuarantine, Level: noted[0].level, Reason: "Keylime fails " + notesOf(noted)})
	}
	if q.quiet >= tooQuiet {
		all = append(all, agent.Alarm{Kind: agent.AlarmVerifier, Level: alarm.Warning, Reason: "Keylime's verifier does not say which hosts it fails: none is quarantined"})
	}
	return all
}

func notesOf(noted []*suspect) string {
	var notes []string
	for _, s := range noted[:min(len(noted), mostNamed)] {
		notes = append(notes, s.note)
	}
	if len(noted) > mostNamed {
		notes = append(notes, "and others") // a number would be news each minute
	}
	return strings.Join(notes, "; ")
}
