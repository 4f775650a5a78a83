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

// reloadTimeout exceeds the time after which an agent of a stalled verifier no longer counts as attested.
const reloadTimeout = 15 * time.Minute

// AwaitReload waits until the verifier checks the Keylime agents against the policies that it has stored now. It leaves
// out an agent whose policy is known not to be affected.
func (t *Tenant) AwaitReload(ctx context.Context, isAffected func(policy string) bool) error {
	return awaitReload(ctx, func(ctx context.Context) (map[string]keylimeapi.AgentStatus, error) {
		agents, err := t.verifier.Agents(ctx)
		maps.DeleteFunc(agents, func(_ string, agent keylimeapi.AgentStatus) bool {
			policy := assignedPolicy(agent)
			return policy != "" && !isAffected(policy)
		})
		return agents, err
	})
}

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
			return !keylimeapi.MayHaveOldPolicy(first, current[uuid], time.Since(start))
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
