// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"testing"

	"funlab.casa/omen/internal/shared/keylimestate"
)

func withKeylimeState(in *planInput) {
	in.keylime = keylimestate.Fleet{
		Format: keylimestate.CurrentFormat, Poll: &keylimestate.Poll{By: "server"},
		Hosts: []keylimestate.Host{{Name: "a", Active: true}},
	}
}

func withKeylimeRecord(change func(*keylimestate.Record)) func(*planInput) {
	return func(in *planInput) { change(&in.keylime.Hosts[0].Record) }
}

func TestOnlyKeylimeServersAreExemptFromQuarantine(t *testing.T) {
	const (
		verifier   = "verifier = [\"a.test\"]\n"
		tenant     = "tenant = [\"a.test\"]\n"
		controller = tenant + "auto_quarantine = true\n"
		mark       = "a/keylime-server"
	)
	marked := withKeylimeRecord(func(r *keylimestate.Record) { r.Server = true })
	quarantines := func(in *planInput) { in.record.Report.Quarantines = true }
	planCases{
		"verifier":                       {pullAgentLine + verifier + controller, nil, mark + " server=true", ""},
		"registrar with a push agent":    {"push_agent = true\nregistrar = [\"r.test\"]\n" + serverHostLines + "auto_quarantine = true", nil, mark + " server=true", ""},
		"no server":                      {pullAgentLine + controller, nil, "bao", mark},
		"no Keylime agent":               {verifier + controller, nil, "bao", mark},
		"no automatic quarantine":        {pullAgentLine + verifier + tenant, nil, "bao", mark},
		"quarantine is set on the host":  {pullAgentLine + verifier + tenant, quarantines, mark, ""},
		"quarantine is being turned off": {pullAgentLine + verifier + tenant + "auto_quarantine = false", quarantines, "bao", mark},
		"exempt already":                 {pullAgentLine + verifier + controller, marked, "bao", mark},
		"no longer a server":             {pullAgentLine, marked, mark + " server=false", ""},
		"new host":                       {pullAgentLine + verifier + controller, withoutRecord, mark, ""},
		"no record":                      {pullAgentLine + verifier + controller, withAll(withoutRecord, func(in *planInput) { in.NoSSH = true }), "bao", mark},
		"old plugin":                     {pullAgentLine + verifier + controller, func(in *planInput) { in.keylime.Format = 0 }, "bao", mark},
	}.run(t, withKeylimeState)
}

func TestPollIsDeletedOnlyWithSeveralVerifiers(t *testing.T) {
	const twoVerifiers, deletes = "verifier = [\"a.test\"]\n" + serverHostLines, "bao delete auth/tpm/keylime"
	planCases{
		"two verifiers":      {twoVerifiers, nil, deletes, ""},
		"one verifier":       {serverHostLines, withPrune, "bao", "bao delete"},
		"another host polls": {twoVerifiers, func(in *planInput) { in.keylime.Poll.By = "other" }, "bao", deletes},
	}.run(t, withKeylimeState)
}

func TestPlanKeepsVerifierStateUnlessRepairIsSafe(t *testing.T) {
	type record = *keylimestate.Record
	const writes, restarts = "host/a/keylime ", "renew=[agent]"
	drifted := withKeylimeRecord(func(r record) { r.Status.Drifted = true })
	manual := withKeylimeRecord(func(r record) { r.Binding.ManualPolicies.Runtime = "manual" })
	unregistered := withKeylimeRecord(func(r record) { r.Status.Unregistered = true })
	otherPolicy := withKeylimeRecord(func(r record) { r.Settings.Policy = "other" })
	noPrograms := withKeylimeRecord(func(r record) { r.Status.IMA = keylimestate.IMANoPrograms })
	planCases{
		"attested":                      {"", nil, "renew=[]", restarts},
		"drift":                         {"", drifted, "replace_policy=true reset=false", ""},
		"drift with a manual policy":    {"", withAll(drifted, manual), "replace_policy=false", ""},
		"drift while failing":           {"", withAll(drifted, withKeylimeRecord(func(r record) { r.Status.Failing = true })), "bao", writes},
		"drift while being added":       {"", withAll(drifted, withKeylimeRecord(func(r record) { r.Settings.Revision++ })), "bao", writes},
		"new address":                   {"", withKeylimeRecord(func(r record) { r.Settings.Address = "old.test" }), "replace_policy=false reset=false", ""},
		"new policy for a named host":   {"", withAll(otherPolicy, withHostNamed), "reset=false", ""},
		"new policy while pending":      {"", withAll(otherPolicy, withKeylimeRecord(func(r record) { r.Status.State = keylimestate.Pending })), "reset=true", ""},
		"manual policy":                 {"", manual, "bao", writes},
		"manual policy of a named host": {"", withAll(manual, withHostNamed), "reset=true", ""},
		"new AK of a named host":        {"", withAll(withHostNamed, withKeylimeRecord(func(r record) { r.Status.Cause = keylimestate.CauseNewAK })), "reset=true", ""},
		"empty IMA log in pull mode":    {"", withAll(withHostNamed, noPrograms), "bao", writes},
		"healthy push agent":            {"", withAll(withHostNamed, withKeylimeRecord(func(r record) { r.Status.Push = true })), "bao", writes},
		"registration is lost":          {"", unregistered, restarts, ""},
		"poll is stale":                 {"", withAll(unregistered, func(in *planInput) { in.keylime.Poll.Stale = true }), "bao", restarts},
		"unmanaged Keylime agent":       {"", withAll(unregistered, func(in *planInput) { in.file = oneHostFile + pullAgentLine }), "bao", restarts},
		"no record":                     {"", withAll(otherPolicy, withoutRecord, func(in *planInput) { in.NoSSH = true }), "bao", writes},
		"old plugin":                    {"", func(in *planInput) { in.KeylimeUnsupported = true }, "needs a newer plugin", ""},
	}.run(t, withKeylimeState, func(in *planInput) {
		in.file += pullAgentLine + "attest = \"base\"\n" + serverHostLines
		in.keylime.Hosts[0].Record = keylimestate.Record{
			Settings: &keylimestate.Settings{Policy: "base", Address: "a.test"},
			Binding:  &keylimestate.Binding{Managed: true},
			Status:   keylimestate.Status{State: keylimestate.Attested},
		}
	})
}

func TestAttestationStartsOnlyWithRecordAndPolicy(t *testing.T) {
	const (
		pull   = pullAgentLine + "attest = true\n" + serverHostLines
		push   = "push_agent = true\nattest = true\n" + serverHostLines
		writes = "host/a/keylime "
	)
	noSSH := func(in *planInput) { in.NoSSH = true }
	planCases{
		"enrolled":                    {pull, noSSH, writes, ""},
		"enrols over SSH":             {pull, withoutRecord, writes, ""},
		"enrols by its TPM ID":        {sameTPMLine + pull, withoutRecord, writes, ""},
		"push agent without a policy": {push, nil, "needs a policy", ""},
		"push agent with a policy":    {"push_agent = true\nattest = \"base\"\n" + serverHostLines, nil, writes, ""},
		"push agent added by hand":    {push, withKeylimeRecord(func(r *keylimestate.Record) { r.Status.Added = true }), writes, ""},
		"managed push agent":          {push, withKeylimeRecord(func(r *keylimestate.Record) { r.Settings = new(keylimestate.Settings) }), "bao write", writes},
		"old plugin without attest":   {pullAgentLine, func(in *planInput) { in.KeylimeUnsupported = true }, "bao write", writes},
	}.run(t, withKeylimeState)
}

const (
	pullAgentLine   = "agent = [\"a.test\"]\n"
	serverHostLines = "[host.server]\nverifier = [\"s.test\"]\nregistrar = [\"s.test\"]\ntenant = [\"s.test\"]\n"
)
