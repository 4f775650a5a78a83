// SPDX-License-Identifier: Apache-2.0

package keylimetenant

import (
	"context"
	"fmt"
	"maps"
	"time"

	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/util/sleep"
	"funlab.casa/omen/internal/util/termsafe"
)

// The verifier loads a pull agent's runtime policy when it schedules the next quote, so that quote is checked
// against the policy as it was one quote_interval earlier. It loads a push agent's policy for each attestation.
const (
	// quotesUntilReload is two, because the verifier loads the policy just before it stores the count of a quote.
	quotesUntilReload = 2
	// maxRetryDelay exceeds the verifier's longest default delay before it retries an unreachable agent.
	maxRetryDelay = 40 * time.Second
	// reloadTimeout exceeds the time after which an agent of a stalled verifier no longer counts as attested.
	reloadTimeout = 15 * time.Minute
)

// AwaitReload waits until the verifier checks all Keylime agents against the policies that it has stored now.
func (t *Tenant) AwaitReload(ctx context.Context) error { return awaitReload(ctx, t.verifier.Agents) }

func awaitReload(ctx context.Context, listAgents func(context.Context) (map[string]keylimeapi.AgentStatus, error)) error {
	start := time.Now()
	var waiting map[string]keylimeapi.AgentStatus // as first listed
	for {
		requested := time.Now()
		current, err := listAgents(ctx)
		if err != nil {
			return err
		}
		if waiting == nil {
			waiting = maps.Clone(current)
		}
		maps.DeleteFunc(waiting, func(uuid string, first keylimeapi.AgentStatus) bool {
			return !mayHaveOldPolicy(first, current[uuid], time.Since(start))
		})
		if len(waiting) == 0 {
			return nil
		}
		if time.Since(start) > reloadTimeout {
			return fmt.Errorf("the verifier has not polled %s twice within %s", termsafe.Count(len(waiting), "Keylime agent"), reloadTimeout)
		}
		// Poll less often if the list is slow, as it is for a large fleet.
		if !sleep.For(ctx, max(time.Second, 2*time.Since(requested))) {
			return context.Cause(ctx)
		}
	}
}

// mayHaveOldPolicy reports whether the verifier may still request a quote that it scheduled before the agent
// had the status first. current is the zero value if the agent has been deleted.
func mayHaveOldPolicy(first, current keylimeapi.AgentStatus, elapsed time.Duration) bool {
	isAddedAgain := current.Count < first.Count
	switch {
	case current.Push, isAddedAgain, current.Count >= first.Count+quotesUntilReload:
		return false
	case current.Verdict == keylimeapi.VerdictRetrying, current.Verdict == keylimeapi.VerdictPending:
		return elapsed < maxRetryDelay
	}
	return current.Verdict == keylimeapi.VerdictAttested
}
