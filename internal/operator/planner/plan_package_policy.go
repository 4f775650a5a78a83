// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"slices"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/lists"
)

// A RuntimePolicy is a policy in Keylime's verifier that applies to a host before or after the plan.
type RuntimePolicy struct {
	Name string
	// IsManual is true for a Keylime agent that was added by hand, and Name is then the agent's UUID. The
	// verifier stores a policy from a file under that name, but does not reveal the name of any other policy.
	IsManual bool
	// MayBeMissing is true if the host is not in the verifier yet, so that the operator can still create the policy.
	MayBeMissing bool
	// IsAdditions is true if the host has attest_programs, and its own policy has a copy of this policy.
	IsAdditions bool
}

// String describes the policy for a message.
func (r RuntimePolicy) String() string {
	if r.IsManual {
		return "the runtime policy of the Keylime agent " + r.Name
	}
	return fmt.Sprintf("runtime policy %q", r.Name)
}

// planPackagePolicies plans the changes of the host's runtime policies.
func (p *hostPlanner) planPackagePolicies(v visit) {
	p.planPackageGuard(v)
	p.planSavedChecksums(v)
}

// planPackageGuard keeps the omen-agent package from a host until the host's runtime policies allow it. Only
// the host shows whether it needs the package, so the step also covers installations that the plan does not expect.
func (p *hostPlanner) planPackageGuard(v visit) {
	if !p.options.AllowPackage || !v.connects {
		return
	}
	policies := p.runtimePolicies()
	if len(policies) == 0 {
		return
	}
	step := p.addAction(Prepare, "", GuardPackage)
	if v.upgrade == nil && !p.firstJoin {
		return
	}
	for _, policy := range policies {
		step.announce(aboutAccess, "allow the package in %s before it is installed", policy)
	}
}

// runtimePolicies returns the host's runtime policies, with the named policies first.
func (p *hostPlanner) runtimePolicies() (policies []RuntimePolicy) {
	stored := p.observed.Keylime.Record(p.name)
	if !p.host.Runs("agent") && !p.host.PushAgent && !stored.Status.Added {
		return nil
	}
	names := lists.Union([]string{p.host.Policy}, stored.Status.Policy)
	if stored.Settings != nil {
		names = lists.Union(names, stored.Settings.Policy)
	}
	if stored.Binding != nil {
		names = lists.Union(names, stored.Binding.ManualPolicies.Runtime)
	}
	names = lists.Union(names, stored.InheritedPolicies.Runtime)
	if stored.WantsPrograms() {
		// The host's own policy changes only through its additions.
		additions := stored.Settings.Additions()
		policies = append(policies, RuntimePolicy{Name: additions, MayBeMissing: !stored.Status.Added, IsAdditions: true})
		names = slices.DeleteFunc(lists.Subtract(names, additions), keylimestate.IsHostPolicy)
	}
	for _, name := range lists.Subtract(names, "") {
		policies = append(policies, RuntimePolicy{Name: name, MayBeMissing: !stored.Status.Added})
	}
	for _, agent := range p.candidateAgents(p.host, stored) {
		if agent.HasRuntimePolicy {
			policies = append(policies, RuntimePolicy{Name: agent.UUID, IsManual: true})
		}
	}
	return policies
}
