// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"errors"
	"maps"
	"slices"

	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/lists"
)

// The tenant's host usually has no token for OpenBao. This file finds a host's policies in the verifier alone.

// agentPolicies names the policies of one Keylime agent. Both are empty if the verifier does not reveal them.
type agentPolicies struct {
	checked  string // the one that the agent's log must pass, now or once Omen assigns it
	editable string // the one that an operator changes; for attest_programs, the additions
}

func findAgentPolicies(ctx context.Context, verifier fleetVerifier, uuid string) (agentPolicies, error) {
	assigned, err := verifier.AssignedPolicies(ctx)
	if err != nil {
		return agentPolicies{}, err
	}
	candidates := []string{assigned[uuid]}
	if !keylimestate.IsHostPolicy(assigned[uuid]) {
		names, err := verifier.Policies(ctx)
		if err != nil {
			return agentPolicies{}, err
		}
		candidates = lists.Subtract(lists.Filter(names, keylimestate.IsHostPolicy), slices.Collect(maps.Values(assigned))...)
	}
	for _, name := range candidates {
		policy, err := readEnforced(ctx, verifier, name)
		if errors.Is(err, keylimetenant.ErrNoPolicy) { // deleted since the verifier listed it
			continue
		}
		if err != nil {
			return agentPolicies{}, err
		}
		if policy.Origin.Agent == uuid {
			return agentPolicies{checked: name, editable: policy.Origin.Additions}, nil
		}
	}
	if keylimestate.IsHostPolicy(assigned[uuid]) {
		return agentPolicies{checked: assigned[uuid]}, nil
	}
	return agentPolicies{checked: assigned[uuid], editable: assigned[uuid]}, nil
}
