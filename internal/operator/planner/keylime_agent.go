// SPDX-License-Identifier: Apache-2.0

package planner

import "funlab.casa/omen/internal/operator/fleet"

// A KeylimeAgent is what a change of a host's programs must respect in Keylime's verifier.
type KeylimeAgent struct {
	UUID     string // "" unless the verifier has the host's Keylime agent
	Policies []RuntimePolicy
}

// KeylimeAgentOf returns the Keylime agent of h, with the policies that "omen apply" would add a package to.
func KeylimeAgentOf(f *fleet.Fleet, observed *Observed, h *fleet.Host) KeylimeAgent {
	p := &hostPlanner{comparison: &comparison{fleet: f, observed: observed}, host: h, name: observed.nameOf(h)}
	agent := KeylimeAgent{Policies: p.runtimePolicies()}
	if status := observed.Keylime.Record(p.name).Status; status.Added {
		agent.UUID = status.UUID
	}
	return agent
}
