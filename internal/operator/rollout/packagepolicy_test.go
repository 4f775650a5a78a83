// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"context"
	"slices"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
)

func (r *testRun) Guard(_ *fleet.Host, policies []planner.RuntimePolicy, _ func(string)) {
	_ = r.record("guard " + policies[0].Name)
}

func (r *testRun) AllowSaved(_ context.Context, policy planner.RuntimePolicy, saved planner.SavedChecksums, _ func(string)) error {
	return r.record("allow " + saved.File + " in " + policy.Name)
}

func TestApplyHostGuardsPackageBeforeUpgrade(t *testing.T) {
	hostCases{"upgrade": {want: "[guard base][upgrade][identify]"}}.run(t, func(r *testRun) {
		r.applier.Policies = r
		r.diff.Upgrade = new(planner.Upgrade)
		r.diff.RuntimePolicies = []planner.RuntimePolicy{{Name: "base"}}
		r.diff.Steps = slices.Insert(r.diff.Steps, 0, &planner.Step{Phase: planner.Prepare, Action: planner.GuardPackage})
	})
}

func TestSettingsAreStoredOnlyAfterSavedChecksums(t *testing.T) {
	hostCases{
		"allowed": {want: "settings-path"},
		"failed":  {change: func(r *testRun) { r.fail("allow image in omen-local") }, want: "allow image in omen-local failed", unwanted: "settings-path"},
	}.run(t, func(r *testRun) {
		r.applier.Policies = r
		r.diff.Steps = append(r.diff.Steps,
			&planner.Step{Phase: planner.Attest, Action: planner.AllowChecksums, Checksums: []planner.SavedChecksums{{File: "package"}, {File: "image"}}},
			&planner.Step{Phase: planner.Attest, Requests: []openbao.Change{openbao.Delete("settings-path")}})
	})
}

func TestGuardedHostWaitsForTenant(t *testing.T) {
	a := &applier{Fleet: mustParse(t, `[host.server]
verifier = "server.test"
agent = "server-agent.test"
[host.admin]
tenant = "admin.test"
agent = "admin-agent.test"
[host.node]
agent = "node.test"
[host.programs]
agent = "programs.test"
[host.plain]
agent = "plain.test"
`)}
	guarded := planner.Steps{{Phase: planner.Prepare, Action: planner.GuardPackage}}
	pending := []*planner.HostDiff{{Host: "server", Steps: guarded}, {Host: "admin", Steps: guarded}, {Host: "plain"}, {Host: "node", Steps: guarded},
		{Host: "programs", Steps: planner.Steps{{Phase: planner.Attest, Action: planner.AllowChecksums}}}}
	for _, size := range []int{1, 2, 2} {
		if wave := a.nextWave(pending); !slices.Equal(wave, pending[:size]) {
			t.Fatalf("the wave of %s has %d hosts, want %d", pending[0].Host, len(wave), size)
		}
		pending = pending[size:]
	}
}
