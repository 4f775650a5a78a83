// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/bao"
)

// Operators search the journal for each kind of failure by its MESSAGE_ID.
func TestFailuresAreLoggedWithEventID(t *testing.T) {
	newRefusalErr := func(rule attest.Rule) error {
		return &agent.StepError{Step: agent.StepLogin, Err: &bao.Error{Op: "login", Kind: bao.KindRefused, Rule: rule}}
	}
	for event, failures := range map[agent.Event][]error{
		agent.EventFailed:    {&agent.StepError{Step: agent.StepTPM, Err: errors.New("busy")}, &bao.Error{Kind: bao.KindUnreachable}},
		agent.EventRefused:   {newRefusalErr(attest.RulePending), newRefusalErr(attest.RuleBootPolicy)},
		agent.EventNotServed: {&agent.StepError{Step: agent.StepProbe, Err: errors.New("another leaf"), RolledBack: true}},
	} {
		for _, err := range failures {
			var text bytes.Buffer
			newRetryPolicy(msgRenewalFailed, testHint).recordFailure(slog.New(slog.NewTextHandler(&text, nil)), err, time.Hour)
			if !strings.Contains(text.String(), " event="+string(event)+"\n") {
				t.Errorf("%v: %s", err, text.String())
			}
		}
	}
}
