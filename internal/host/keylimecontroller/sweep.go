// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"maps"
	"net/http"
	"slices"

	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/shared/keylimestate"
)

// policySweeper decides when to look for the policies of hosts that no longer have attest_programs.
type policySweeper struct {
	needed  map[string]bool // at the last poll
	isClean bool            // whether the verifier has no other host's policy that the controller can delete
}

// sweepPolicies deletes the hosts' policies that are no longer needed. It lists the verifier's policies only
// after a start, and when a policy has ceased to be needed.
func (p *poll) sweepPolicies(ctx context.Context) {
	s := &p.programs.sweeper
	needed := p.neededHostPolicies()
	for name := range s.needed {
		s.isClean = s.isClean && needed[name]
	}
	s.needed = needed
	if s.isClean {
		return
	}
	names, err := p.keylime.runtimePolicyNames(ctx)
	if err != nil {
		p.log.Debug("cannot list the runtime policies", "error", err)
		return
	}
	unneeded := slices.DeleteFunc(names, func(name string) bool {
		return needed[name] || !keylimestate.IsHostPolicy(name)
	})
	s.isClean = len(unneeded) <= maxKeysPerRound
	for _, name := range unneeded[:min(len(unneeded), maxKeysPerRound)] {
		if err := p.deletePolicy(ctx, name); err != nil {
			p.log.Warn("cannot delete a host's runtime policy", "policy", name, "error", err)
			s.isClean = false
		}
	}
}

// neededHostPolicies returns the hosts' policies that a setting, a job or an agent refers to.
func (p *poll) neededHostPolicies() map[string]bool {
	needed := map[string]bool{}
	for _, h := range p.hosts {
		needed[h.status.Policy] = true // also while the controller adds the agent again
		needed[h.policy] = true
		for _, id := range h.TPMIDs {
			if h.WantsPrograms() {
				needed[keylimestate.HostPolicyName(id)] = true
			}
		}
	}
	for _, progress := range p.programs.hosts {
		needed[progress.policy] = true
	}
	for _, agent := range p.agents {
		needed[markerOf(agent).Policy] = true
	}
	maps.DeleteFunc(needed, func(name string, _ bool) bool { return !keylimestate.IsHostPolicy(name) })
	return needed
}

// deletePolicy leaves a policy that an operator has given to an agent, which the verifier refuses to delete.
func (p *poll) deletePolicy(ctx context.Context, name string) error {
	err := p.keylime.verifier.DeletePolicy(ctx, name)
	if hasStatus(err, http.StatusConflict) || keylimeapi.NotFound(err) {
		return nil
	}
	if err == nil {
		p.log.Info("deleted the runtime policy of a host that no longer has attest_programs", "policy", name)
	}
	return err
}
