// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	identityLines = pullAgentLine + "attest = true\n"
	programsLines = identityLines + "attest_programs = true\n"
	storesOn      = "programs=true"
	storesOff     = "policy= replace_policy=true reset=false"
	ownListPath   = "auth/tpm/host/a/packages"
	allListsPath  = "auth/tpm/host/+/packages"
)

// withAttestedAptHosts makes a and the tenant's host use apt, and Keylime check the identity of a.
func withAttestedAptHosts(in *planInput) {
	withKeylimeState(in)
	in.record.Report.PackageManager = report.Apt
	in.Hosts["server"] = openbao.Host{Name: "server", Report: &openbao.Report{PackageManager: report.Apt}}
	in.keylime.Hosts[0].Record = keylimestate.Record{
		Settings: &keylimestate.Settings{Address: "a.test"},
		Binding:  &keylimestate.Binding{Managed: true},
		Status:   keylimestate.Status{State: keylimestate.Attested, Checks: keylimestate.ChecksIdentity},
	}
}

// withStage gives a the setting, and an answered list.
func withStage(stage keylimestate.Stage) func(*planInput) {
	return func(in *planInput) {
		in.Policies["a"] += ownListRule("auth/tpm", "a")
		in.record.Report.Programs = report.ProgramsMeasured
		r := &in.keylime.Hosts[0].Record
		r.Settings.Programs = true
		r.ListDigest = "list"
		r.Programs = &keylimestate.Programs{Stage: stage, List: "list"}
		if stage == keylimestate.StageChecked {
			r.Status.Policy = keylimestate.HostPolicyName(tpmA)
			r.Status.Checks = keylimestate.ChecksPrograms
			r.Status.IMAPCR = keylimestate.IMAPCRRequired
		}
	}
}

func withPackage(in *planInput) { in.Version = "v9.0.0" }

func TestPlanTurnsOnProgramsOnlyWhereTheyCanBeChecked(t *testing.T) {
	type record = *keylimestate.Record
	host := func(manager string) func(*planInput) {
		return func(in *planInput) { in.record.Report.PackageManager = manager }
	}
	tenant := func(manager string) func(*planInput) {
		return func(in *planInput) { in.Hosts["server"].Report.PackageManager = manager }
	}
	namesPolicy := func(in *planInput) { in.file = strings.Replace(in.file, "attest = true", `attest = "web"`, 1) }
	planCases{
		"setting":                    {want: storesOn + " replace_policy=true reset=false"},
		"host's rule":                {want: ownListPath},
		"controller's rule":          {want: allListsPath},
		"first settings":             {change: withKeylimeRecord(func(r record) { *r = keylimestate.Record{} }), want: storesOn},
		"host has not reported":      {change: func(in *planInput) { in.record.Report = nil }, want: storesOn},
		"violation stays":            {change: withKeylimeRecord(func(r record) { r.Violation = new(keylimestate.Violation) }), want: storesOn, unwanted: "reset=true"},
		"old plugin":                 {change: func(in *planInput) { in.keylime.Format = keylimestate.ProgramsFormat - 1 }, want: "plugin is too old"},
		"RPM host":                   {change: host(report.NoApt), want: "because it does not use apt"},
		"tenant without apt":         {change: tenant(report.NoApt), want: "server does not use apt"},
		"old omen-agent":             {change: host(""), want: "its omen-agent is too old"},
		"old omen-agent, upgraded":   {change: withAll(host(""), withPackage), want: storesOn},
		"old controller":             {change: tenant(""), want: "server is too old"},
		"old controller, upgraded":   {change: withAll(tenant(""), withPackage), want: storesOn},
		"old controller gets a name": {change: withAll(tenant(""), withPackage, namesPolicy), want: "server is too old"},
		"kept policy":                {change: withKeylimeRecord(func(r record) { r.Binding.ManualPolicies.Runtime = "kept" }), want: "assigned by hand"},
		"policy of the previous TPM": {change: withKeylimeRecord(func(r record) { r.InheritedPolicies.Runtime = "kept" }), want: "assigned by hand"},
		"report after it is on":      {change: withAll(withStage(keylimestate.StageChecked), host(report.NoApt)), want: "bao", unwanted: "a/keylime "},
		"other additions":            {change: withAll(withStage(keylimestate.StageChecked), namesPolicy), want: "policy=web " + storesOn},
		"new address keeps it":       {change: withAll(withStage(keylimestate.StageChecked), withKeylimeRecord(func(r record) { r.Settings.Address = "old" })), want: storesOn},
		"agent with a policy by hand": {change: withKeylimeRecord(func(r record) {
			*r = keylimestate.Record{Status: keylimestate.Status{UUID: "u", HasRuntimePolicy: true}}
		}), want: "assigned by hand"},
	}.run(t, withAttestedAptHosts, func(in *planInput) { in.file += programsLines + serverHostLines })
}

func TestPlanEndsProgramsWithoutLeavingFrozenPolicy(t *testing.T) {
	const frozen, deletes = "no longer follows its packages", "bao delete auth/tpm/host/a/keylime"
	const identity, off = identityLines + serverHostLines, pullAgentLine + "attest = false\n" + serverHostLines
	checked := withStage(keylimestate.StageChecked)
	justEnded := withAll(checked, withKeylimeRecord(func(r *keylimestate.Record) {
		r.Settings.Programs = false
		r.Programs = nil
	}))
	const onlyAdditions = "against only its additions"
	named := func(policy string) string {
		return strings.Replace(identity, "attest = true", `attest = "`+policy+`"`, 1)
	}
	hasAdditions := withAll(checked, withKeylimeRecord(func(r *keylimestate.Record) { r.Settings.Policy = "web" }))
	awaitsRebootUnder := func(enforced string) func(*planInput) {
		return withAll(withStage(keylimestate.StageReboot), withKeylimeRecord(func(r *keylimestate.Record) {
			r.Settings.Policy = "web"
			r.Status.Policy = enforced
		}))
	}
	planCases{
		"never assigned":              {lines: named("web"), change: awaitsRebootUnder(""), want: onlyAdditions},
		"earlier policy differs":      {lines: named("web"), change: awaitsRebootUnder("full"), want: onlyAdditions},
		"earlier policy stays":        {lines: named("web"), change: awaitsRebootUnder("web"), want: "policy=web", unwanted: onlyAdditions},
		"never assigned, pruned":      {lines: pullAgentLine + serverHostLines, change: withAll(awaitsRebootUnder(""), withPrune), want: deletes},
		"additions stay named":        {lines: named("web"), change: hasAdditions, want: onlyAdditions},
		"additions stay stored":       {lines: pullAgentLine + serverHostLines, change: hasAdditions, want: onlyAdditions},
		"default additions named":     {lines: named("omen-local"), change: checked, want: onlyAdditions},
		"additions dropped":           {lines: identity, change: hasAdditions, want: storesOff},
		"another policy named":        {lines: named("full"), change: hasAdditions, want: "policy=full"},
		"line removed":                {lines: identity, change: checked, want: storesOff, unwanted: "/packages"},
		"both lines removed":          {lines: pullAgentLine + serverHostLines, change: checked, want: storesOff, unwanted: "/packages"},
		"attest off":                  {lines: off, change: checked, want: frozen},
		"pruned":                      {lines: pullAgentLine + serverHostLines, change: withAll(checked, withPrune), want: frozen},
		"attest off before the poll":  {lines: off, change: justEnded, want: frozen},
		"attest off, never assigned":  {lines: off, change: withStage(keylimestate.StageReboot), want: deletes},
		"line removed with a package": {lines: identity, change: withAll(checked, withPackage), want: "cannot get a package"},
	}.run(t, withAttestedAptHosts)
}

func TestRestrictedHostsGetListRuleOnlyIfOneNeedsIt(t *testing.T) {
	const writes, template = "sys/policies/acl/omen-unattested", "metadata.host}}/packages"
	const requiring = "require_attestation = true\n" + serverHostLines
	stored := func(text func(openbao.Fleet, string) string) func(*planInput) {
		return func(in *planInput) { in.UnattestedPolicy = text(in.Fleet, in.Accessor) }
	}
	planCases{
		"without the setting": {lines: identityLines + requiring, change: stored(UnattestedPolicy), want: "bao", unwanted: writes},
		"first policy":        {lines: identityLines + requiring, want: writes, unwanted: template},
		"with the setting":    {lines: programsLines + requiring, change: stored(UnattestedPolicy), want: template},
		"rule is there":       {lines: programsLines + requiring, change: stored(UnattestedPolicyWithList), want: "bao", unwanted: writes},
		"rule is left over":   {lines: identityLines + requiring, change: stored(UnattestedPolicyWithList), want: "bao", unwanted: writes},
	}.run(t, withAttestedAptHosts)
}

func compareWithPrograms(t *testing.T, lines string, change func(*planInput)) *Diff {
	t.Helper()
	in := &planInput{Observed: newObservedWithServingHost(t)}
	in.record = in.Hosts["a"]
	withAttestedAptHosts(in)
	change(in)
	in.Keylime = keylimestatus.NewAttestations(&in.keylime)
	return must.Get(Compare(mustParse(t, oneHostFile+lines+serverHostLines), in.Observed, in.Options))(t)
}

// Only a login tells a host of its setting, so the host must log in after OpenBao has stored the change.
func TestHostReportsAfterItsSettingHasChanged(t *testing.T) {
	for want, diff := range map[string]*Diff{
		`signed packages and from policy "omen-local"`: compareWithPrograms(t, programsLines, withAll()),
		"still checks the host's identity":             compareWithPrograms(t, identityLines, withStage(keylimestate.StageChecked)),
		`against policy "web" only`:                    compareWithPrograms(t, pullAgentLine+"attest = 'web'\n", withStage(keylimestate.StageChecked)),
	} {
		d := diff.Hosts[0]
		steps := d.Steps.Ordered()
		if last := steps[len(steps)-1]; last.Action != Report || last.Phase != Attest || !strings.Contains(strings.Join(d.Lines(), "\n"), want) {
			t.Errorf("want %q, got the last step %+v and the lines %q", want, last, d.Lines())
		}
	}
}

func TestWaitEndsOnlyIfProgramsNeedOperator(t *testing.T) {
	for stage, needsOperator := range map[keylimestate.Stage]bool{
		keylimestate.StageResolving: false, keylimestate.StageAssigning: false, keylimestate.StageChecked: false,
		keylimestate.StageUnresolved: true, keylimestate.StageUnlisted: true, keylimestate.StageSHA1: true, keylimestate.StageBlocked: true,
	} {
		diff := compareWithPrograms(t, programsLines, withStage(stage))
		hasDrift := slices.ContainsFunc(diff.Drifts, func(d *Drift) bool { return strings.Contains(d.Problem, "programs are not checked") })
		if hasDrift != (stage != keylimestate.StageChecked) || slices.Contains(diff.NeedCommand, "a") != needsOperator {
			t.Errorf("%s: drift %t, needs a command %v", stage, hasDrift, diff.NeedCommand)
		}
	}
}
