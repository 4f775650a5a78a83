// SPDX-License-Identifier: Apache-2.0

package keylimetenant

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/keylime/keylimeapi"
)

func TestAwaitReloadWaitsForQuotesThatMayUseOldPolicy(t *testing.T) {
	const quoteInterval = 30 * time.Second
	attested := keylimeapi.AgentStatus{Verdict: keylimeapi.VerdictAttested, Count: 5}
	for name, tc := range map[string]struct {
		first    keylimeapi.AgentStatus
		later    keylimeapi.AgentStatus // from one quoteInterval on
		isPolled bool
		want     time.Duration
	}{
		"polled":      {first: attested, later: attested, isPolled: true, want: 2 * quoteInterval},
		"added again": {first: attested, later: keylimeapi.AgentStatus{Verdict: keylimeapi.VerdictAttested, Count: 1}, want: quoteInterval},
		"deleted":     {first: attested, want: quoteInterval},
		"fails":       {first: attested, later: keylimeapi.AgentStatus{Verdict: keylimeapi.VerdictFailed, Count: 5}, want: quoteInterval},
		"unreachable": {first: attested, later: keylimeapi.AgentStatus{Verdict: keylimeapi.VerdictRetrying, Count: 5}, want: keylimeapi.MaxRetryDelay},
		"no verdict":  {first: keylimeapi.AgentStatus{Verdict: keylimeapi.VerdictPending}, later: keylimeapi.AgentStatus{Verdict: keylimeapi.VerdictPending}, want: keylimeapi.MaxRetryDelay},
		"given up":    {first: keylimeapi.AgentStatus{Verdict: keylimeapi.VerdictGivenUp}},
		"push agent":  {first: keylimeapi.AgentStatus{Verdict: keylimeapi.VerdictAttested, Push: true}},
		"not polled":  {first: attested, later: attested, want: reloadTimeout + time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			err := awaitReload(t.Context(), func(context.Context) (map[string]keylimeapi.AgentStatus, error) {
				agent := tc.first
				intervals := int(time.Since(start) / quoteInterval)
				if intervals > 0 {
					agent = tc.later
				}
				if tc.isPolled {
					agent.Count += intervals
				}
				return map[string]keylimeapi.AgentStatus{"a": agent}, nil
			})
			if got := time.Since(start); got != tc.want || (err != nil) != (tc.want > reloadTimeout) {
				t.Errorf("%s: returned %v after %s, want %s", name, err, got, tc.want)
			}
		})
	}
}

func TestAwaitReloadFailsWithoutVerifier(t *testing.T) {
	down := errors.New("the verifier is down")
	if err := awaitReload(t.Context(), func(context.Context) (map[string]keylimeapi.AgentStatus, error) { return nil, down }); !errors.Is(err, down) {
		t.Errorf("got %v", err)
	}
}
