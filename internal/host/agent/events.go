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

// Event identifies a log message that operators search for. Each event has a MESSAGE_ID in the
// journal, which stays the same when the wording changes.
type Event string

// The events that the agent logs.
const (
	EventRenewed   Event = "renewed"    // a renewal succeeded
	EventFailed    Event = "failed"     // a renewal failed and will be retried
	EventRefused   Event = "refused"    // OpenBao rejected this host
	EventNotServed Event = "not-served" // a service did not present its new certificate, which was rolled back
	EventAlarm     Event = "alarm"      // an alarm was raised
	EventAlarmOver Event = "alarm-over" // an alarm was resolved

	EventQuarantined Event = "quarantined"  // another host was quarantined at this host's request
	EventNotAttested Event = "not-attested" // Keylime has stopped attesting a host
)

// messageIDs holds randomly generated IDs, which must never change.
var messageIDs = map[Event]string{
	EventRenewed: "90142639e1aa35ce450f3766fd54c55b", EventFailed: "f3e599c15579145065e31ed2f816b684", EventRefused: "82228b7f3531d3a3bf53d8ab40e50af7", EventNotServed: "2bb5d7215a6be209f007498f87701323", EventAlarm: "de631386c069bf2078c2974a0b17133c", EventAlarmOver: "d1087c6e94be4e091b4d4b9fcf91ef3d",
	EventQuarantined: "fdac5f8f44032cac98f917f6f02cf9bd",
	EventNotAttested: "8383f04457bcfb79c84be0603e167575",
}

// MessageID returns the event's MESSAGE_ID in the journal. See systemd.journal-fields(7).
func (e Event) MessageID() string { return messageIDs[e] }

// Events returns all events, sorted by name.
func Events() []Event { return slices.Sorted(maps.Keys(messageIDs)) }

// An Observer receives each renewal attempt and the State of each reconcile pass. The calls are
// sequential, and must not block.
type Observer interface {
	ObserveAttempt(Attempt)
	ObserveState(State)
}

// Result is the result of a renewal attempt.
type Result string

// The possible results of a renewal attempt.
const (
	RenewalSucceeded  Result = "success"
	RenewalFailed     Result = "failed"
	RenewalRefused    Result = "refused"     // OpenBao rejected a request
	RenewalRolledBack Result = "rolled-back" // the previous certificate set is in use again
)

// Attempt describes a finished renewal attempt.
type Attempt struct {
	Ended     time.Time
	Result    Result
	Step      Step        // last step reached; "" if no step had begun
	Rule      attest.Rule // rejection rule from the auth method; this version may not define it
	Durations map[Step]time.Duration
	Commands  map[string]int // TPM command counts, keyed by command name
}

func (s *stopwatch) attempt(err error, now time.Time) Attempt {
	return Attempt{Ended: now, Result: resultOf(err), Step: cmp.Or(step.ErrorOf(err).Step, s.step), Rule: step.RuleOf(err), Durations: s.durations, Commands: s.tpmCommands}
}

func resultOf(err error) Result {
	var baoErr *bao.Error
	switch {
	case err == nil:
		return RenewalSucceeded
	case step.ErrorOf(err).RolledBack:
		return RenewalRolledBack
	case IsMissingNames(err), IsRestricted(err), errors.As(err, &baoErr) && (baoErr.Kind == bao.KindRefused || baoErr.Kind == bao.KindDenied || baoErr.Kind == bao.KindRejected):
		return RenewalRefused
	}
	return RenewalFailed
}
