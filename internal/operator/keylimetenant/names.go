// SPDX-License-Identifier: Apache-2.0

package keylimetenant

import (
	"context"
	"maps"
	"slices"

	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/util/lists"
)

// NamedPolicies lists the runtime policies, apart from those that the verifier stores under the UUID of one agent.
func (t *Tenant) NamedPolicies(ctx context.Context) ([]string, error) {
	var response struct {
		Results struct {
			Names []string `json:"runtimepolicy names"`
		}
	}
	if err := t.session.Do(ctx, keylimeapi.Request{Path: "/allowlists/", Limit: maxResponseSize}, &response); err != nil {
		return nil, err
	}
	agents, err := t.verifier.Agents(ctx)
	if err != nil {
		return nil, err
	}
	return lists.Subtract(response.Results.Names, slices.Collect(maps.Keys(agents))...), nil
}
