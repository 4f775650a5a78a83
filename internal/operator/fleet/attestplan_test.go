// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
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

func withKeylime(hosts []keylimestate.Host, unknown ...keylimestate.Machine) *Observed {
	there := empty()
	there.Keylime = NewAttestations(&keylimestate.Fleet{Poll: &keylimestate.Poll{By: "spire"}, Hosts: hosts, Unknown: unknown})
	return there
}

func TestOnlyAnOperatorsCommandResetsAnAttestation(t *testing.T) {
	named := Options{Named: []string{"auth"}}
	for _, row := range []struct {
		line    string
		state   keylimestate.State
		options Options
		want    string // "" for no write
	}{
		{`attest = "base"`, keylimestate.Attested, Options{}, ""},
		{`attest = "base"`, keylimestate.Attested, named, ""},
		{`attest = "base"`, keylimestate.Failing, Options{}, ""},
		{`attest = "base"`, keylimestate.Failing, named, "reset"},
		{`attest = "base"`, keylimestate.Deleted, Options{}, ""},
		{`attest = "base"`, keylimestate.Deleted, named, "reset"},
		{`attest = "next"`, keylimestate.Failing, Options{}, "reset"},
		{`attest = "next"`, keylimestate.Deleted, Options{}, "write"},
		{``, keylimestate.Attested, Options{}, ""},
		{``, keylimestate.Attested, Options{Prune: true}, "delete"},
		{`attest = false`, keylimestate.Attested, Options{}, "delete"},
	} {
		there := withKeylime([]keylimestate.Host{{Name: "auth", Active: true, Record: keylimestate.Record{
			Settings: &keylimestate.Settings{Policy: "base", Address: "10.0.0.2", Revision: 1},
			Binding:  &keylimestate.Binding{Managed: true, Revision: 1},
			Status:   keylimestate.Status{State: row.state},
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
	passing := keylimestate.Agent{UUID: "u", Added: true, Address: "10.0.0.2", NoMTLS: true, HasRuntimePolicy: true, TPMPolicy: `{"15":["00"]}`}
	failing, secured := passing, passing
	failing.Failing = true
	secured.NoMTLS = false
	for name, row := range map[string]struct {
		line  string
		there *Observed
		want  string
	}{
		"without attest":      {"", withKeylime(nil, keylimestate.Machine{Agent: passing}), command},
		"passing with attest": {"attest = true", withKeylime(nil, keylimestate.Machine{Agent: passing}), ""},
		"failing with attest": {"attest = true", withKeylime(nil, keylimestate.Machine{Agent: failing}), command},
		"mTLS is on":          {"", withKeylime(nil, keylimestate.Machine{Agent: secured}), ""},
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
		status keylimestate.Status
		want   string
	}{
		{true, keylimestate.Status{State: keylimestate.Attested}, ""},
		{true, keylimestate.Status{State: keylimestate.Failing}, "omen apply auth"},
		{false, keylimestate.Status{State: keylimestate.Failing}, "keylime_tenant -c update --uuid u"},
		{false, keylimestate.Status{State: keylimestate.Failing, Agent: keylimestate.Agent{Push: true}}, "keylime_tenant -c update --uuid u --push-model"},
		{false, keylimestate.Status{State: keylimestate.GivenUp}, "keylime_tenant -c update --uuid u"},
		{false, keylimestate.Status{State: keylimestate.GivenUp, Agent: keylimestate.Agent{NoMTLS: true}}, "keylime_tenant -c update --uuid u"},
		{true, keylimestate.Status{State: keylimestate.GivenUp}, "omen-agent doctor"},
		{true, keylimestate.Status{State: keylimestate.TimedOut}, "omen-agent doctor"},
		{true, keylimestate.Status{State: keylimestate.Duplicate, Extra: "b"}, "keylime_tenant -c regdelete --uuid b"},
		{true, keylimestate.Status{State: keylimestate.NotAdded, Cause: keylimestate.CauseNoPolicy},
			"keylime_tenant -c addruntimepolicy --runtime-policy-name base --runtime-policy POLICY.json"},
	} {
		row.status.UUID = "u"
		record := keylimestate.Record{Status: row.status}
		if row.attest {
			record.Settings = &keylimestate.Settings{Policy: "base"}
		}
		all := withKeylime([]keylimestate.Host{{Name: "auth", Active: true, Record: record}}).Keylime
		if a := all.Of("auth", true); a.Command != row.want || (a.Detail == "") != (row.want == "") {
			t.Errorf("%+v: got %+v, want %q", row.status, *a, row.want)
		}
		all.Poll.Stale = true
		if a := all.Of("auth", true); a.State != keylimestate.Unknown {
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
