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
	failureThreshold     = 3  // in which an agent has to fail
	failureWindow        = 5  // among the last so many
	requestIntervalPolls = 10 // until the next request for an agent that still fails, whose host may have been enabled
	maxUnansweredPolls   = 10 // without a response from the verifier, until that raises an alarm
)

// maxRequests bounds the quarantine requests of one poll.
const maxRequests = 32

// quarantineTracker decides when to ask OpenBao to quarantine a host. The auth method limits how many
// hosts are quarantined in an hour.
type quarantineTracker struct {
	log  *slog.Logger
	hint func(error) string

	failing         map[string]*failingAgent // by UUID
	polls           int
	answeredPolls   int // polls in which the verifier responded
	unansweredPolls int // polls since the verifier last responded
}

// failingAgent is an agent that has failed in one of the last polls.
type failingAgent struct {
	uuid, reason    string
	failures        []failure // within the window
	nextRequestPoll int       // the first poll that may send a request
	hostBlocked     bool      // OpenBao's last response was that the host cannot log in

	// What became of it, for the alarm.
	level   alarm.Level
	outcome string
}

type failure struct {
	poll int
	at   time.Time
}

type (
	// findTPMFunc returns the TPM that a failing agent belongs to, or an error that wraps errUnverified.
	findTPMFunc func(ctx context.Context, uuid string) (attest.TPMID, error)
	// sendRequestFunc sends a quarantine request to OpenBao.
	sendRequestFunc func(context.Context, quarantine.Request) (quarantine.Answer, error)
)

func newQuarantineTracker(log *slog.Logger, hint func(error) string) *quarantineTracker {
	return &quarantineTracker{log: log, hint: hint, failing: map[string]*failingAgent{}}
}

func (q *quarantineTracker) reset() { *q = *newQuarantineTracker(q.log, q.hint) }

// forget drops the failures of an agent that was added again.
func (q *quarantineTracker) forget(uuid string) { delete(q.failing, uuid) }

// countUnansweredPoll counts a poll in which the verifier did not respond.
func (q *quarantineTracker) countUnansweredPoll() {
	q.polls++
	q.unansweredPolls++
}

// countPoll counts a poll that found these agents failing, each with the reason.
func (q *quarantineTracker) countPoll(failing map[string]string) {
	q.polls++
	q.answeredPolls++
	q.unansweredPolls = 0
	for uuid, reason := range failing {
		a := q.failing[uuid]
		if a == nil {
			a = &failingAgent{uuid: uuid}
			q.failing[uuid] = a
		}
		a.reason = reason
		a.failures = append(a.failures, failure{q.polls, time.Now()})
	}
	maps.DeleteFunc(q.failing, func(_ string, a *failingAgent) bool {
		a.failures = slices.DeleteFunc(a.failures, func(f failure) bool { return f.poll <= q.polls-failureWindow })
		return len(a.failures) == 0
	})
}

// sendDueRequests sends a request for each agent that has failed often enough and fails now. Those that have
// waited longest come first.
func (q *quarantineTracker) sendDueRequests(ctx context.Context, find findTPMFunc, send sendRequestFunc) {
	due := slices.DeleteFunc(slices.Collect(maps.Values(q.failing)), func(a *failingAgent) bool {
		return len(a.failures) < failureThreshold || a.failures[len(a.failures)-1].poll != q.polls || a.nextRequestPoll > q.polls
	})
	slices.SortFunc(due, func(a, b *failingAgent) int {
		return cmp.Or(cmp.Compare(a.nextRequestPoll, b.nextRequestPoll), cmp.Compare(a.uuid, b.uuid))
	})
	send = stopAfterFirstError(send)
	for _, a := range due[:min(len(due), maxRequests)] {
		if errors.Is(ctx.Err(), context.Canceled) {
			return
		}
		previousOutcome := a.outcome
		a.nextRequestPoll = q.polls + requestIntervalPolls
		if err := q.requestOne(ctx, a, find, send); err != nil {
			q.recordError(a, err)
		}
		if a.outcome != previousOutcome { // the alarm names only a few
			q.log.Info("Keylime fails an agent", "agent", a.uuid, "reason", a.reason, "outcome", a.outcome)
		}
	}
}

// stopAfterFirstError returns a function that repeats the first error of send, so that a poll logs in at most once.
func stopAfterFirstError(send sendRequestFunc) sendRequestFunc {
	var err error
	return func(ctx context.Context, r quarantine.Request) (response quarantine.Answer, _ error) {
		if err == nil {
			response, err = send(ctx, r)
		}
		return response, err
	}
}

func (q *quarantineTracker) requestOne(ctx context.Context, a *failingAgent, find findTPMFunc, send sendRequestFunc) error {
	id, err := find(ctx, a.uuid)
	if err != nil {
		return err
	}
	r := quarantine.Request{
		TPMID:      id,
		Reason:     fmt.Sprintf("Keylime failed it (%d of %d polls): %s", len(a.failures), failureWindow, a.reason),
		FailingFor: int(time.Since(a.failures[0].at)/time.Second) + 1,
	}
	response, err := send(ctx, r)
	if err != nil && a.hostBlocked && !isRejection(err) {
		return nil // while OpenBao is unreachable, no operator can enable the host
	}
	if err != nil {
		return err
	}
	q.recordResponse(a, r, response)
	return nil
}

func isRejection(err error) bool {
	return agent.Refused(err) || errors.Is(err, agent.ErrMayNotQuarantine)
}

func (q *quarantineTracker) recordResponse(a *failingAgent, r quarantine.Request, response quarantine.Answer) {
	a.level = alarm.Warning
	a.hostBlocked = slices.Contains([]quarantine.Outcome{quarantine.Done, quarantine.Already, quarantine.Disabled}, response.Outcome)
	switch response.Outcome {
	case quarantine.Done:
		q.log.Warn("quarantined a host", "event", agent.EventQuarantined, "host", response.Host, "agent", a.uuid, "reason", r.Reason)
		fallthrough
	case quarantine.Already:
		a.outcome = response.Host + ", which is quarantined"
	case quarantine.Disabled:
		a.outcome = response.Host + ", which is disabled"
	case quarantine.Own:
		a.outcome = response.Host + ", which does not quarantine itself"
	case quarantine.Enabled:
		a.outcome = response.Host + ", which was enabled and is about to be quarantined again"
		a.failures = nil
		a.nextRequestPoll = 0
	case quarantine.Unknown:
		a.outcome = fmt.Sprintf("agent %s, but no host has %s among its tpm_ids", a.uuid, r.TPMID)
	case quarantine.Stopped:
		a.level = alarm.Critical
		a.outcome = fmt.Sprintf("%s, which stays active: quarantines have stopped after %d in an hour", response.Host, quarantine.PerHour)
	}
}

// recordError records why OpenBao has not decided. After a transient error, the next poll tries again.
func (q *quarantineTracker) recordError(a *failingAgent, err error) {
	if errors.Is(err, errUnverified) {
		a.level = alarm.Warning
		a.outcome = fmt.Sprintf("agent %s, but %s", a.uuid, normalizeErrorText(err.Error()))
		return
	}
	if !isRejection(err) {
		a.nextRequestPoll = q.polls + 1
	}
	prefix := "agent " + a.uuid + ", whose host cannot be quarantined: "
	if strings.HasPrefix(a.outcome, prefix) { // the text of an error varies, and each change sends an alert
		return
	}
	a.level = alarm.Critical
	a.outcome = prefix + normalizeErrorText(err.Error())
	attributes := []any{"agent", a.uuid, "error", err}
	if hint := q.hint(err); hint != "" {
		attributes = append(attributes, "remedy", hint)
	}
	q.log.Error("cannot quarantine the host of an agent", attributes...)
}

// hasEnoughPolls reports whether enough polls have passed since the start for the alarms to be complete.
func (q *quarantineTracker) hasEnoughPolls() bool {
	return q.answeredPolls >= failureThreshold || q.unansweredPolls >= maxUnansweredPolls
}

func (q *quarantineTracker) alarms() (alarms []agent.Alarm) {
	agents := slices.DeleteFunc(slices.Collect(maps.Values(q.failing)), func(a *failingAgent) bool { return a.outcome == "" })
	slices.SortFunc(agents, func(a, b *failingAgent) int {
		return cmp.Or(cmp.Compare(b.level, a.level), cmp.Compare(a.outcome, b.outcome))
	})
	var outcomes []string
	for _, a := range agents {
		outcomes = append(outcomes, a.outcome)
	}
	if len(agents) > 0 {
		alarms = append(alarms, agent.Alarm{Kind: agent.AlarmQuarantine, Level: agents[0].level, Reason: "Keylime fails " + joinFirstFew(outcomes, "; ")})
	}
	if q.unansweredPolls >= maxUnansweredPolls {
		alarms = append(alarms, agent.Alarm{Kind: agent.AlarmVerifier, Level: alarm.Warning, Reason: "Keylime's verifier does not say which hosts it fails: none is quarantined"})
	}
	return alarms
}
