// SPDX-License-Identifier: Apache-2.0

package keylimetenant

import (
	"context"
	"encoding/json"
	"maps"
	"slices"

	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/lists"
)

// Policies lists the names of all runtime policies.
func (t *Tenant) Policies(ctx context.Context) ([]string, error) {
	return t.session.Policies(ctx)
}

// NamedPolicies lists the runtime policies, apart from those that the verifier stores under the UUID of one agent.
func (t *Tenant) NamedPolicies(ctx context.Context) ([]string, error) {
	names, err := t.Policies(ctx)
	if err != nil {
		return nil, err
	}
	agents, err := t.verifier.Agents(ctx)
	if err != nil {
		return nil, err
	}
	return lists.Subtract(names, slices.Collect(maps.Keys(agents))...), nil
}

// AssignedPolicies returns the name of the runtime policy of each agent that the Keylime controller has added with
// one, by UUID. The verifier does not reveal that name, so the controller stores it in the agent's metadata.
func (t *Tenant) AssignedPolicies(ctx context.Context) (map[string]string, error) {
	agents, err := t.verifier.Agents(ctx)
	names := map[string]string{}
	for uuid, agent := range agents {
		if policy := assignedPolicy(agent); policy != "" {
			names[uuid] = policy
		}
	}
	return names, err
}

// assignedPolicy returns "" unless the Keylime controller has added the agent with a runtime policy.
func assignedPolicy(agent keylimeapi.AgentStatus) string {
	var marker struct {
		Keys   string `json:"omen_keys"`
		Policy string `json:"policy"`
	}
	isMarked := json.Unmarshal([]byte(agent.Metadata), &marker) == nil && marker.Keys != ""
	if !isMarked || !keylimestate.ValidPolicyName(marker.Policy) {
		return ""
	}
	return marker.Policy
}
