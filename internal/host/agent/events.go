// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/step"
)

// Event names a line of the log that operators look for. In the journal each has
// a MESSAGE_ID, which does not change when the words do.
type Event string

// The events.
const (
	EventRenewed   Event = "renewed"    // a renewal was made
	EventFailed    Event = "failed"     // a renewal failed, and is tried again
	EventRefused   Event = "refused"    // the server refused this host
	EventNotServed Event = "not-served" // a new set was not served, and was taken back
	EventAlarm     Event = "alarm"      // something should be looked at
	EventAlarmOver Event = "alarm-over" // it is well again

	EventQuarantined Event = "quarantined" // this host has had another one quarantined
)

// messageIDs were drawn at random, once.
var messageIDs = map[Event]string{
	EventRenewed: "90142639e1aa35ce450f3766fd54c55b", EventFailed: "f3e599c15579145065e31ed2f816b684", EventRefused: "82228b7f3531d3a3bf53d8ab40e50af7", EventNotServed: "2bb5d7215a6be209f007498f87701323", EventAlarm: "de631386c069bf2078c2974a0b17133c", EventAlarmOver: "d1087c6e94be4e091b4d4b9fcf91ef3d",
	EventQuarantined: "fdac5f8f44032cac98f917f6f02cf9bd",
}

// MessageID is the event's MESSAGE_ID in the journal (systemd.journal-fields(7)).
func (e Event) MessageID() string { return messageIDs[e] }

// Events lists all events.
func Events() []Event { return slices.Sorted(maps.Keys(messageIDs)) }

// An Observer receives each attempt and each look's State, one call at a time. It must not block.
type Observer interface {
	Attempted(Attempt)
	Observed(State)
}

// Result is how an attempt ended.
type Result string

// The results.
const (
	RenewalSucceeded  Result = "success"
	RenewalFailed     Result = "failed"
	RenewalRefused    Result = "refused"     // by the server
	RenewalRolledBack Result = "rolled-back" // the set before serves again
)

// Attempt is one renewal that has ended.
type Attempt struct {
	Ended    time.Time
	Result   Result
	Step     Step        // at which it ended; "" before the first
	Rule     attest.Rule // of the auth method's refusal, whatever word the server used
	Spent    map[Step]time.Duration
	Commands map[string]int // to the TPM, by name
}

func (w *stopwatch) attempt(err error, now time.Time) Attempt {
	return Attempt{Ended: now, Result: resultOf(err), Step: cmp.Or(step.ErrorOf(err).Step, w.step), Rule: step.RuleOf(err), Spent: w.durations, Commands: w.commands}
}

func resultOf(err error) Result {
	var baoErr *bao.Error
	switch {
	case err == nil:
		return RenewalSucceeded
	case step.ErrorOf(err).RolledBack:
		return RenewalRolledBack
	case Unnamed(err), errors.As(err, &baoErr) && (baoErr.Kind == bao.KindRefused || baoErr.Kind == bao.KindDenied || baoErr.Kind == bao.KindRejected):
		return RenewalRefused
	}
	return RenewalFailed
}
