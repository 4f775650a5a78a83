// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/attestation"
	"funlab.casa/omen/internal/openbao"
)

const keylimeFleet = head + `
[host.spire]
verifier = ["verifier.example.test"]
registrar = ["registrar.example.test"]
tenant = ["tenant.example.test"]
[host.auth]
address = "10.0.0.2"
agent = ["agent.example.test"]
`

func withKeylime(hosts []attestation.Host, unknown ...attestation.Machine) *Observed {
	there := empty()
	there.Keylime = NewAttestations(&attestation.Fleet{Poll: &attestation.Poll{By: "spire"}, Hosts: hosts, Unknown: unknown})
	return there
}

func TestOnlyAnOperatorsCommandResetsAnAttestation(t *testing.T) {
	named := Options{Named: []string{"auth"}}
	for _, row := range []struct {
		line    string
		state   attestation.State
		options Options
		want    string // "" for no write
	}{
		{`attest = "base"`, attestation.Attested, Options{}, ""},
		{`attest = "base"`, attestation.Attested, named, ""},
		{`attest = "base"`, attestation.Failing, Options{}, ""},
		{`attest = "base"`, attestation.Failing, named, "reset"},
		{`attest = "base"`, attestation.Deleted, Options{}, ""},
		{`attest = "base"`, attestation.Deleted, named, "reset"},
		{`attest = "next"`, attestation.Failing, Options{}, "reset"},
		{`attest = "next"`, attestation.Deleted, Options{}, "write"},
		{``, attestation.Attested, Options{}, ""},
		{``, attestation.Attested, Options{Prune: true}, "delete"},
		{`attest = false`, attestation.Attested, Options{}, "delete"},
	} {
		there := withKeylime([]attestation.Host{{Name: "auth", Active: true, Record: attestation.Record{
			Settings: &attestation.Settings{Policy: "base", Address: "10.0.0.2", Revision: 1},
			Binding:  &attestation.Binding{Managed: true, Revision: 1},
			Status:   attestation.Status{State: row.state},
		}}})
		there.Hosts["auth"] = openbao.Host{TPMIDs: []attest.TPMID{tpmA}, LastSeen: time.Now()}
		got := ""
		for _, change := range compared(t, parsed(t, keylimeFleet+row.line), there, row.options).Hosts[0].Attest {
			if got = string(change.Verb); change.Data["reset"] == true {
				got = "reset"
			}
		}
		if got != row.want {
			t.Errorf("%s, %s, %+v: got %q, want %q", row.line, row.state, row.options, got, row.want)
		}
	}
}

func TestPlanWarnsBeforeMTLSEndsAttestation(t *testing.T) {
	const command = `keylime_tenant -c update --uuid u -t 10.0.0.2 --tpm_policy '{"15":["00"]}' --runtime-policy POLICY.json`
	passing := attestation.Agent{UUID: "u", Added: true, Address: "10.0.0.2", NoMTLS: true, HasRuntimePolicy: true, TPMPolicy: `{"15":["00"]}`}
	failing, secured := passing, passing
	failing.Failing = true
	secured.NoMTLS = false
	for name, row := range map[string]struct {
		line  string
		there *Observed
		want  string
	}{
		"without attest":      {"", withKeylime(nil, attestation.Machine{Agent: passing}), command},
		"passing with attest": {"attest = true", withKeylime(nil, attestation.Machine{Agent: passing}), ""},
		"failing with attest": {"attest = true", withKeylime(nil, attestation.Machine{Agent: failing}), command},
		"mTLS is on":          {"", withKeylime(nil, attestation.Machine{Agent: secured}), ""},
		"no agent":            {"", withKeylime(nil), ""},
		"nothing is known":    {"", empty(), "keylime_tenant -c update --uuid UUID -t 10.0.0.2"},
	} {
		remarks := strings.Join(compared(t, parsed(t, keylimeFleet+row.line), row.there, Options{}).Remarks, "\n")
		if strings.Contains(remarks, "WARNING") != (row.want != "") || !strings.Contains(remarks, row.want) {
			t.Errorf("%s: %s", name, remarks)
		}
	}
}

func TestEachKeylimeProblemHasItsOwnRemedy(t *testing.T) {
	for _, row := range []struct {
		attest bool
		status attestation.Status
		want   string
	}{
		{true, attestation.Status{State: attestation.Attested}, ""},
		{true, attestation.Status{State: attestation.Failing}, "omen apply auth"},
		{false, attestation.Status{State: attestation.Failing}, "keylime_tenant -c update --uuid u"},
		{false, attestation.Status{State: attestation.Failing, Agent: attestation.Agent{Push: true}}, "keylime_tenant -c update --uuid u --push-model"},
		{false, attestation.Status{State: attestation.GivenUp}, "keylime_tenant -c update --uuid u"},
		{false, attestation.Status{State: attestation.GivenUp, Agent: attestation.Agent{NoMTLS: true}}, "keylime_tenant -c update --uuid u"},
		{true, attestation.Status{State: attestation.GivenUp}, "omen-agent doctor"},
		{true, attestation.Status{State: attestation.TimedOut}, "omen-agent doctor"},
		{true, attestation.Status{State: attestation.Duplicate, Extra: "b"}, "keylime_tenant -c regdelete --uuid b"},
		{true, attestation.Status{State: attestation.NotAdded, Cause: attestation.CauseNoPolicy},
			"keylime_tenant -c addruntimepolicy --runtime-policy-name base --runtime-policy POLICY.json"},
	} {
		row.status.UUID = "u"
		record := attestation.Record{Status: row.status}
		if row.attest {
			record.Settings = &attestation.Settings{Policy: "base"}
		}
		all := withKeylime([]attestation.Host{{Name: "auth", Active: true, Record: record}}).Keylime
		if a := all.Of("auth", true); a.Command != row.want || (a.Detail == "") != (row.want == "") {
			t.Errorf("%+v: got %+v, want %q", row.status, *a, row.want)
		}
		all.Poll.Stale = true
		if a := all.Of("auth", true); a.State != attestation.Unknown {
			t.Errorf("%+v: a stale state is shown as %s", row.status, a.State)
		}
	}
}

func TestOnlyOneTenantHostReportsOnKeylime(t *testing.T) {
	for extra, want := range map[string]int{
		"[host.laptop]\ntenant = [\"laptop.example.test\"]\n":      1,
		"[host.second]\nverifier = [\"verifier2.example.test\"]\n": 0,
	} {
		got := 0
		for _, change := range compared(t, parsed(t, keylimeFleet+extra), empty(), Options{}).Changes() {
			policy, _ := change.Data["policy"].(string)
			got += strings.Count(policy, `path "auth/tpm/keylime"`)
		}
		if got != want {
			t.Errorf("%q: %d policies have the rule, want %d", extra, got, want)
		}
	}
}

func TestPushAgentNeedsAPolicy(t *testing.T) {
	file := parsed(t, strings.Replace(keylimeFleet, `agent = ["agent.example.test"]`, "push_agent = true\nattest = true", 1))
	if _, err := Compare(file, empty(), Options{}); err == nil || !strings.Contains(err.Error(), "without a policy") {
		t.Errorf("got %v", err)
	}
}
