// SPDX-License-Identifier: Apache-2.0

package keylimetenant

import (
	"context"
	"maps"
	"slices"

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
