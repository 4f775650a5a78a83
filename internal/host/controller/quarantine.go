// SPDX-License-Identifier: Apache-2.0

package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/quarantine"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/alarm"
)

// Numbers of polls.
const (
	failuresNeeded = 3  // in which an agent has to fail
	failureWindow  = 5  // among the last so many
	requestAgain   = 10 // until the next request for an agent that still fails, whose host may have been enabled
	silenceLimit   = 10 // without a response from the verifier, until that raises an alarm
)

// maxRequests bounds the quarantine requests of one poll.
const maxRequests = 32

// quarantines decides when to ask OpenBao to quarantine a host. The auth method limits how many
// hosts are quarantined in an hour.
type quarantines struct {
	log  *slog.Logger
	hint func(error) string

	suspects map[string]*suspect // by UUID
	polls    int
	answered int // polls in which the verifier responded
	silent   int // polls since the verifier last responded
}

// suspect is an agent that has failed in one of the last polls.
type suspect struct {
	uuid, reason string
	failures     []failure // within the window
	due          int       // the first poll that may send a request
	blocked      bool      // OpenBao's last response was that the host cannot log in

	// What became of it, for the alarm.
	level   alarm.Level
	outcome string
}

type failure struct {
	poll int
	at   time.Time
}

type (
	// findCulprit returns the TPM that a failing agent belongs to, or an error that wraps errUnverified.
	findCulprit func(ctx context.Context, uuid string) (attest.TPMID, error)
	// sendRequest sends a quarantine request to OpenBao.
	sendRequest func(context.Context, quarantine.Request) (quarantine.Answer, error)
)

func newQuarantines(log *slog.Logger, hint func(error) string) *quarantines {
	return &quarantines{log: log, hint: hint, suspects: map[string]*suspect{}}
}

func (q *quarantines) reset() { *q = *newQuarantines(q.log, q.hint) }

// forget drops the failures of an agent that was added again.
func (q *quarantines) forget(uuid string) { delete(q.suspects, uuid) }

// countSilence counts a poll in which the verifier did not respond.
func (q *quarantines) countSilence() {
	q.polls++
	q.silent++
}

// count counts a poll that found these agents failing, each with the reason.
func (q *quarantines) count(failing map[string]string) {
	q.polls++
	q.answered++
	q.silent = 0
	for uuid, reason := range failing {
		s := q.suspects[uuid]
		if s == nil {
			s = &suspect{uuid: uuid}
			q.suspects[uuid] = s
		}
		s.reason = reason
		s.failures = append(s.failures, failure{q.polls, time.Now()})
	}
	maps.DeleteFunc(q.suspects, func(_ string, s *suspect) bool {
		s.failures = slices.DeleteFunc(s.failures, func(f failure) bool { return f.poll <= q.polls-failureWindow })
		return len(s.failures) == 0
	})
}

// request sends a request for each agent that has failed often enough and fails now. Those that have
// waited longest come first.
func (q *quarantines) request(ctx context.Context, find findCulprit, send sendRequest) {
	due := slices.DeleteFunc(slices.Collect(maps.Values(q.suspects)), func(s *suspect) bool {
		return len(s.failures) < failuresNeeded || s.failures[len(s.failures)-1].poll != q.polls || s.due > q.polls
	})
	slices.SortFunc(due, func(a, b *suspect) int { return cmp.Or(cmp.Compare(a.due, b.due), cmp.Compare(a.uuid, b.uuid)) })
	send = stopAtOutage(send)
	for _, s := range due[:min(len(due), maxRequests)] {
		if errors.Is(ctx.Err(), context.Canceled) {
			return
		}
		before := s.outcome
		s.due = q.polls + requestAgain
		if err := q.requestOne(ctx, s, find, send); err != nil {
			q.noteError(s, err)
		}
		if s.outcome != before { // the alarm names only a few
			q.log.Info("Keylime fails an agent", "agent", s.uuid, "reason", s.reason, "outcome", s.outcome)
		}
	}
}

// stopAtOutage returns a function that repeats the first error of send, so that a poll logs in at most once.
func stopAtOutage(send sendRequest) sendRequest {
	var err error
	return func(ctx context.Context, r quarantine.Request) (answer quarantine.Answer, _ error) {
		if err == nil {
			answer, err = send(ctx, r)
		}
		return answer, err
	}
}

func (q *quarantines) requestOne(ctx context.Context, s *suspect, find findCulprit, send sendRequest) error {
	id, err := find(ctx, s.uuid)
	if err != nil {
		return err
	}
	r := quarantine.Request{
		TPMID:      id,
		Reason:     fmt.Sprintf("Keylime failed it (%d of %d polls): %s", len(s.failures), failureWindow, s.reason),
		FailingFor: int(time.Since(s.failures[0].at)/time.Second) + 1,
	}
	answer, err := send(ctx, r)
	if err != nil && s.blocked && !isRefusal(err) {
		return nil // while OpenBao is unreachable, no operator can enable the host
	}
	if err != nil {
		return err
	}
	q.noteAnswer(s, r, answer)
	return nil
}

func isRefusal(err error) bool {
	return agent.Refused(err) || errors.Is(err, agent.ErrMayNotQuarantine)
}

func (q *quarantines) noteAnswer(s *suspect, r quarantine.Request, answer quarantine.Answer) {
	s.level = alarm.Warning
	s.blocked = slices.Contains([]quarantine.Outcome{quarantine.Done, quarantine.Already, quarantine.Disabled}, answer.Outcome)
	switch answer.Outcome {
	case quarantine.Done:
		q.log.Warn("quarantined a host", "event", agent.EventQuarantined, "host", answer.Host, "agent", s.uuid, "reason", r.Reason)
		fallthrough
	case quarantine.Already:
		s.outcome = answer.Host + ", which is quarantined"
	case quarantine.Disabled:
		s.outcome = answer.Host + ", which is disabled"
	case quarantine.Own:
		s.outcome = answer.Host + ", which does not quarantine itself"
	case quarantine.Enabled:
		s.outcome = answer.Host + ", which was enabled and is about to be quarantined again"
		s.failures = nil
		s.due = 0
	case quarantine.Unknown:
		s.outcome = fmt.Sprintf("agent %s, but no host has %s among its tpm_ids", s.uuid, r.TPMID)
	case quarantine.Stopped:
		s.level = alarm.Critical
		s.outcome = fmt.Sprintf("%s, which stays active: quarantines have stopped after %d in an hour", answer.Host, quarantine.PerHour)
	}
}

// noteError records why OpenBao has not decided. After a transient error, the next poll tries again.
func (q *quarantines) noteError(s *suspect, err error) {
	if errors.Is(err, errUnverified) {
		s.level = alarm.Warning
		s.outcome = fmt.Sprintf("agent %s, but %s", s.uuid, shortText(err.Error()))
		return
	}
	if !isRefusal(err) {
		s.due = q.polls + 1
	}
	prefix := "agent " + s.uuid + ", whose host cannot be quarantined: "
	if strings.HasPrefix(s.outcome, prefix) { // the text of an error varies, and each change sends an alert
		return
	}
	s.level = alarm.Critical
	s.outcome = prefix + shortText(err.Error())
	attributes := []any{"agent", s.uuid, "error", err}
	if hint := q.hint(err); hint != "" {
		attributes = append(attributes, "remedy", hint)
	}
	q.log.Error("cannot quarantine the host of an agent", attributes...)
}

// hasOpinion reports whether enough polls have passed since the start for the alarms to be complete.
func (q *quarantines) hasOpinion() bool {
	return q.answered >= failuresNeeded || q.silent >= silenceLimit
}

func (q *quarantines) alarms() (alarms []agent.Alarm) {
	suspects := slices.DeleteFunc(slices.Collect(maps.Values(q.suspects)), func(s *suspect) bool { return s.outcome == "" })
	slices.SortFunc(suspects, func(a, b *suspect) int {
		return cmp.Or(cmp.Compare(b.level, a.level), cmp.Compare(a.outcome, b.outcome))
	})
	var outcomes []string
	for _, s := range suspects {
		outcomes = append(outcomes, s.outcome)
	}
	if len(suspects) > 0 {
		alarms = append(alarms, agent.Alarm{Kind: agent.AlarmQuarantine, Level: suspects[0].level, Reason: "Keylime fails " + listSome(outcomes, "; ")})
	}
	if q.silent >= silenceLimit {
		alarms = append(alarms, agent.Alarm{Kind: agent.AlarmVerifier, Level: alarm.Warning, Reason: "Keylime's verifier does not say which hosts it fails: none is quarantined"})
	}
	return alarms
}
