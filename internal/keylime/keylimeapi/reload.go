// SPDX-License-Identifier: Apache-2.0

package keylimeapi

import "time"

// The verifier loads a pull agent's runtime policy when it schedules the next quote, so that quote is checked
// against the policy as it was one quote_interval earlier. It loads a push agent's policy for each attestation.
const (
	// quotesUntilReload is two, because the verifier loads the policy just before it stores the count of a quote.
	quotesUntilReload = 2
	// MaxRetryDelay exceeds the verifier's longest default delay before it retries an unreachable agent.
	MaxRetryDelay = 40 * time.Second
)

// MayHaveOldPolicy reports whether the verifier may still check a quote against a runtime policy that has been
// replaced. first is the agent's status from just after the replacement, and elapsed is the time since then.
// current is the zero value if the agent has been deleted.
func MayHaveOldPolicy(first, current AgentStatus, elapsed time.Duration) bool {
	isAddedAgain := current.Count < first.Count
	switch {
	case current.Push, isAddedAgain, current.Count >= first.Count+quotesUntilReload:
		return false
	case current.Verdict == VerdictRetrying, current.Verdict == VerdictPending:
		return elapsed < MaxRetryDelay
	}
	return current.Verdict == VerdictAttested
}
