// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/baostub"
)

// earlyPlan returns the requests and effects of the host "a" that do not wait for any host, and the warnings.
func earlyPlan(t *testing.T, lines string, changes ...func(*planInput)) string {
	t.Helper()
	d, warnings := planForA(t, lines, changes...)
	return fmt.Sprintln(requestsIn(d, Release, Withdraw), effectsOf(d), warnings)
}

func (cases planCases) runEarly(t *testing.T, common ...func(*planInput)) {
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			changes := slices.Concat(common, []func(*planInput){withHostNamed})
			if tc.change != nil {
				changes = append(changes, tc.change)
			}
			baostub.CheckText(t, earlyPlan(t, tc.lines, changes...), tc.want, tc.unwanted)
		})
	}
}

func TestRuntimePolicyWaitsOnlyIfItMust(t *testing.T) {
	const stricter, stored = pullAgentLine + "attest = 'stricter'\n", "policy=stricter"
	const file = stricter + serverHostLines
	planCases{
		"named host":     {lines: file, want: stored},
		"upgrade":        {lines: file, change: func(in *planInput) { in.Options.Version = "0.4.0" }, unwanted: stored},
		"new TPM":        {lines: "tpm = '" + testTPMID("b") + "'\n" + file, unwanted: stored},
		"new address":    {lines: "address = '10.0.0.9'\n" + file, unwanted: stored},
		"reset":          {lines: file, change: withKeylimeRecord(func(r *keylimestate.Record) { r.Status.State = keylimestate.Failing }), unwanted: stored},
		"first settings": {lines: file, change: withKeylimeRecord(func(r *keylimestate.Record) { r.Settings = nil }), unwanted: stored},
		"new server":     {lines: stricter + "verifier = 'v.test'\nregistrar = 'v.test'\n[host.b]\ntenant = 'b.test'\nauto_quarantine = true", unwanted: stored},
		"former server":  {lines: file, change: withKeylimeRecord(func(r *keylimestate.Record) { r.Server = true }), want: "server=false"},
	}.runEarly(t)
}

func TestEarlierRoleLosesWhatTheHostLoses(t *testing.T) {
	const path, lost = "old_int/roles/a.nginx", "old_int/roles/a.nginx no longer signs b.test]"
	moving := func(in *planInput) {
		in.Hosts["a"].Report.Document = "before"
		in.Documents["before"] = &joindoc.Document{PKI: joindoc.Mount{Path: "old_int"}}
	}
	unreadable := func(in *planInput) {
		clear(in.EarlierRoles)
		in.UnreadableRoles[path] = errors.New("permission denied")
	}
	planCases{
		"name moves":           {lines: "[host.b]\nnginx = 'b.test'", want: lost},
		"name is pruned":       {change: withAll(moving, withPrune), want: lost, unwanted: "omen-host-a"},
		"name needs --prune":   {change: moving, unwanted: "bao "},
		"shorter ttl":          {lines: "ttl = '1h'", change: moving, want: path + " signs for at most 1h", unwanted: "no longer"},
		"unused role":          {lines: "ttl = '1h'", unwanted: "patch " + path},
		"unused role, --prune": {change: withPrune, want: "the policy has no rules for " + path, unwanted: `"old_int`},
		"unreadable":           {change: withAll(moving, withPrune, unreadable), want: "cannot read " + path},
		"unreadable, but lost": {change: withAll(withPrune, unreadable), unwanted: "cannot read"},
	}.runEarly(t, func(in *planInput) {
		in.Policies["a"] += pkiRoleRules(path)
		in.EarlierRoles[path] = patched(in.Roles["pki_int/roles/a.nginx"], fleet.NameFields([]string{"a.test", "b.test"}))
		in.EarlierRoles[path].Mount = "old_int"
	})
}

func TestEarlyPhasesGrantNothing(t *testing.T) {
	withRule := func(rule string) func(*planInput) { return func(in *planInput) { in.Policies["a"] += rule } }
	withField := func(field string, value any) func(*planInput) {
		const path = "pki_int/roles/a.nginx"
		return func(in *planInput) { in.Roles[path] = patched(in.Roles[path], openbao.Fields{field: value}) }
	}
	const lost = "can no longer read the secret old"
	planCases{
		"other secret":      {lines: "secrets = 'new'", want: lost, unwanted: "kv/data"},
		"new tenant":        {lines: "tenant = 'a.test'", want: "host/a/report", unwanted: "auth/tpm/keylime"},
		"denied by hand":    {change: withRule(formatRule("pki_int/sign/a.nginx", "deny")), want: `"deny"`},
		"hand-written rule": {change: withRule(formatRule("kv/data/*", "read")), want: "kv/data/* still lets the host", unwanted: lost},
		"longer ttl":        {lines: "ttl = '7d'", unwanted: "bao patch"},
		"unlimited ttl":     {change: withField("max_ttl", 0), want: "signs for at most 24h"},
		"missing usage":     {change: withField("server_flag", false), unwanted: "bao patch"},
		"disabled names":    {change: withField("allow_bare_domains", false), unwanted: "bao patch"},
		"extra usage":       {change: withField("client_flag", true), want: "client_flag=false"},
		"any address":       {change: withField("allow_ip_sans", true), want: "allow_ip_sans=false"},
	}.runEarly(t, withPrune, withRule(formatRule("kv/data/hosts/a/old", "read")+formatRule("kv/data/shared/old", "read")))
}

func TestRenamedProfileOfRenamedHostRenewsUntilTheJoinHasWorked(t *testing.T) {
	observed := newObservedWithServingHost(t)
	file := mustParse(t, serverLine+"[host.b]\nwas = 'a'\napache = 'a.test'")
	canRenew := func() bool {
		host := observed.nameOf(file.Hosts[0])
		role := observed.Roles["pki_int/roles/"+host+".nginx"]
		return role != nil && role.AllowsName("a.test") && strings.Contains(observed.Policies[host], role.Path())
	}
	d := mustCompare(t, file, observed, Options{Prune: true}).Hosts[0]
	if !d.Steps.Has(CheckSuccessors) || !slices.Equal(d.Successors, []string{"apache"}) {
		t.Errorf("the plan does not check apache before it retires the role: %v", d.Successors)
	}
	for _, step := range d.Steps.Ordered() {
		for _, request := range step.Requests {
			observed.applyChange(request)
			if canRenew() != (step.Phase < Retire) {
				t.Errorf("the host can renew: %t, after %s", canRenew(), request)
			}
		}
	}
	if canRenew() {
		t.Error("the old role was never retired")
	}
}

func TestUnlistedRoleIsNarrowedOnlyIfANameMoves(t *testing.T) {
	planCases{
		"no name moves": {want: "can still request b.test, c.test", unwanted: "bao patch"},
		"a name moves":  {lines: "[host.b]\nnginx = 'b.test'", want: "a.apache no longer signs b.test", unwanted: "signs b.test, c.test"},
	}.runEarly(t, func(in *planInput) {
		in.setOmenRole("pki_int/roles/a.apache", openbao.Fields{"server_flag": true, "allow_any_name": true, "allowed_domains": []any{"b.test", "c.test"}})
	})
}

func TestPartialPlanFindsMovedNameInEarlierMount(t *testing.T) {
	const path = "old_int/roles/a.nginx"
	observed := newObservedWithServingHost(t)
	observed.OnlyHosts = []string{"b"}
	observed.Policies["a"] += pkiRoleRules(path)
	observed.EarlierRoles[path] = patched(observed.Roles["pki_int/roles/a.nginx"], fleet.NameFields([]string{"b.test"}))
	diff := mustCompare(t, mustParse(t, oneHostFile+"[host.b]\nnginx = 'b.test'"), observed, Options{})
	if !slices.Equal(diff.ReleasingHosts, []string{"a"}) {
		t.Errorf("hosts that release a name: %v", diff.ReleasingHosts)
	}
}

func TestRenamedHostKeepsNoLeftoverRoleAsOldRoute(t *testing.T) {
	const leftover = "pki_int/roles/b.nginx"
	observed := newObservedWithServingHost(t)
	observed.setRole(leftover, observed.Roles["pki_int/roles/a.nginx"].Fields)
	diff := mustCompare(t, mustParse(t, serverLine+"[host.b]\nwas = 'a'\napache = 'a.test'"), observed, Options{})
	baostub.CheckText(t, fmt.Sprint(requestsIn(diff.Hosts[0], Withdraw)), "bao delete "+leftover, "")
}
