// SPDX-License-Identifier: Apache-2.0

package keylimetenant

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/keylime/keylimeapi"
)

func TestOnlyNewAttestationsCount(t *testing.T) {
	const attested, failed, givenUp = keylimeapi.VerdictAttested, keylimeapi.VerdictFailed, keylimeapi.VerdictGivenUp
	status := func(verdict keylimeapi.Verdict, last time.Duration) keylimeapi.AgentStatus {
		return keylimeapi.AgentStatus{Verdict: verdict, LastAttested: time.Unix(0, 0).Add(last)}
	}
	for _, tc := range []struct {
		name  string
		agent func(elapsed time.Duration) keylimeapi.AgentStatus
		want  string
	}{
		{"polled", func(d time.Duration) keylimeapi.AgentStatus { return status(attested, d) }, ""},
		{"polled rarely", func(d time.Duration) keylimeapi.AgentStatus { return status(attested, d.Truncate(4*time.Minute)) }, ""},
		{"one late quote", func(d time.Duration) keylimeapi.AgentStatus { return status(attested, min(d, time.Second)) }, "no longer polled"},
		{"failed", func(d time.Duration) keylimeapi.AgentStatus { return status(failed, d) }, "failed"},
		{"unreachable", func(time.Duration) keylimeapi.AgentStatus { return status(givenUp, 0) }, "given-up"},
		{"deleted", func(time.Duration) keylimeapi.AgentStatus { return keylimeapi.AgentStatus{} }, "missing from the verifier"},
		{"added again", func(d time.Duration) keylimeapi.AgentStatus {
			if d < 2*time.Minute {
				return status(givenUp, 0)
			}
			return status(attested, d)
		}, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				list := func(context.Context) (map[string]keylimeapi.AgentStatus, error) {
					return map[string]keylimeapi.AgentStatus{"a": tc.agent(time.Since(start))}, nil
				}
				if unattested, err := awaitAttestations(t.Context(), list, []string{"a"}); err != nil || unattested["a"] != tc.want {
					t.Errorf("got %v and %v, want %q", unattested, err, tc.want)
				}
			})
		})
	}
}
