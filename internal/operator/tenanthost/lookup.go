// SPDX-License-Identifier: Apache-2.0

package tenanthost

import (
	"context"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/runtimepolicy"
)

// Lookup returns a function for [planner.Options.ListsPath], which asks the verifier once for each policy and
// path. A plan uses no SSH, so the policies are unknown unless this machine has tenant.
func Lookup(ctx context.Context, f *fleet.Fleet) planner.PolicyLookup {
	type answer struct{ isListed, isKnown bool }
	answers := map[[2]string]answer{}
	return func(policy, path string) (isListed, isKnown bool) {
		key := [2]string{policy, path}
		if _, isAsked := answers[key]; !isAsked && isLocal(f) {
			isListed, err := runtimepolicy.ListsPath(ctx, policy, path)
			answers[key] = answer{isListed, err == nil}
		}
		return answers[key].isListed, answers[key].isKnown
	}
}
