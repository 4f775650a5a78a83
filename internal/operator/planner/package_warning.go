// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// A PackageWarning names hosts whose Keylime runtime policy may not allow a package that the plan
// installs on them. omen cannot be sure, because only the tenant can read a policy.
type PackageWarning struct {
	Hosts   []string
	Policy  string // "" if the Keylime agents were added manually, with a policy of unknown name
	Command string // allows the package in the policy
}

// Problem describes the risk, and introduces the command.
func (w PackageWarning) Problem() string {
	const maxNames = 5
	hosts := strings.Join(w.Hosts[:min(len(w.Hosts), maxNames)], ", ")
	if len(w.Hosts) > maxNames {
		hosts += fmt.Sprintf(" and %d more", len(w.Hosts)-maxNames)
	}
	if w.Policy == "" {
		return hosts + ` will fail attestation unless the runtime policy allows this package. On the tenant's host, find POLICY` +
			errhint.AsKeylimeUser("keylime_tenant -c listruntimepolicy") + ", and first run:"
	}
	return fmt.Sprintf("%s will fail attestation unless runtime policy %q allows this package. If you have not done so, first run on the tenant's host:", hosts, w.Policy)
}

// PackageWarnings returns one warning for each runtime policy that has to allow the package files.
func (diff *Diff) PackageWarnings(files []string) (warnings []PackageWarning) {
	if len(files) == 0 {
		return nil
	}
	hosts := map[string][]string{}
	for _, d := range diff.SSHHosts() {
		// A first join installs a missing omen-agent even if the package's version is unknown.
		if d.Upgrade == nil && !d.firstJoin {
			continue
		}
		for _, policy := range d.runtimePolicies {
			hosts[policy] = append(hosts[policy], d.Host)
		}
	}
	for _, policy := range slices.Sorted(maps.Keys(hosts)) {
		args := append([]string{"omen", "runtime-policy", "add", cmp.Or(policy, "POLICY")}, files...)
		warnings = append(warnings, PackageWarning{Hosts: hosts[policy], Policy: policy, Command: termsafe.Command(args...)})
	}
	return warnings
}

// runtimePolicies returns the names of the runtime policies that apply to a host before or after
// the plan. An empty name stands for a policy whose name is unknown.
func (p *hostPlanner) runtimePolicies() []string {
	if !p.host.Runs("agent") && !p.host.PushAgent {
		return nil
	}
	stored := p.observed.Keylime.Record(p.name)
	names := lists.Union([]string{p.host.Policy}, stored.Status.Policy)
	if stored.Settings != nil {
		names = lists.Union(names, stored.Settings.Policy)
	}
	if stored.Binding != nil {
		names = lists.Union(names, stored.Binding.ManualPolicies.Runtime)
	}
	names = lists.Subtract(names, "")
	hasPolicy := func(a keylimestate.Agent) bool { return a.HasRuntimePolicy }
	if len(names) == 0 && slices.ContainsFunc(p.candidateAgents(p.host, stored), hasPolicy) {
		return []string{""}
	}
	return names
}
