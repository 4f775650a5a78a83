// SPDX-License-Identifier: Apache-2.0

package keylimetenant

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/install/probe"
)

func TestAwaitReloadWaitsForQuotesThatMayUseOldPolicy(t *testing.T) {
	const quoteInterval = 30 * time.Second
	attested := probe.AgentStatus{Verdict: probe.VerdictAttested, Count: 5}
	for name, tc := range map[string]struct {
		first    probe.AgentStatus
		later    probe.AgentStatus // from one quoteInterval on
		isPolled bool
		want     time.Duration
	}{
		"polled":      {first: attested, later: attested, isPolled: true, want: 2 * quoteInterval},
		"added again": {first: attested, later: probe.AgentStatus{Verdict: probe.VerdictAttested, Count: 1}, want: quoteInterval},
		"deleted":     {first: attested, want: quoteInterval},
		"fails":       {first: attested, later: probe.AgentStatus{Verdict: probe.VerdictFailed, Count: 5}, want: quoteInterval},
		"unreachable": {first: attested, later: probe.AgentStatus{Verdict: probe.VerdictRetrying, Count: 5}, want: maxRetryDelay},
		"no verdict":  {first: probe.AgentStatus{Verdict: probe.VerdictPending}, later: probe.AgentStatus{Verdict: probe.VerdictPending}, want: maxRetryDelay},
		"given up":    {first: probe.AgentStatus{Verdict: probe.VerdictGivenUp}},
		"push agent":  {first: probe.AgentStatus{Verdict: probe.VerdictAttested, Push: true}},
		"not polled":  {first: attested, later: attested, want: reloadTimeout + time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			err := awaitReload(t.Context(), func(context.Context) (map[string]probe.AgentStatus, error) {
				agent := tc.first
				intervals := int(time.Since(start) / quoteInterval)
				if intervals > 0 {
					agent = tc.later
				}
				if tc.isPolled {
					agent.Count += intervals
				}
				return map[string]probe.AgentStatus{"a": agent}, nil
			})
			if got := time.Since(start); got != tc.want || (err != nil) != (tc.want > reloadTimeout) {
				t.Errorf("%s: returned %v after %s, want %s", name, err, got, tc.want)
			}
		})
	}
}

func TestAwaitReloadFailsWithoutVerifier(t *testing.T) {
	down := errors.New("the verifier is down")
	if err := awaitReload(t.Context(), func(context.Context) (map[string]probe.AgentStatus, error) { return nil, down }); !errors.Is(err, down) {
		t.Errorf("got %v", err)
	}
}
