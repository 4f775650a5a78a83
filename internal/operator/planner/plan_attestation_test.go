// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
)

const keylimeFleetFile = serverLine + `
[host.spire]
verifier = ["verifier.example.test"]
registrar = ["registrar.example.test"]
tenant = ["tenant.example.test"]
[host.auth]
address = "10.0.0.2"
agent = ["agent.example.test"]
`

func newObservedWithKeylime(hosts []keylimestate.Host, unknown ...keylimestate.Machine) *Observed {
	observed := newEmptyObserved()
	observed.Keylime = keylimestatus.NewAttestations(&keylimestate.Fleet{Poll: &keylimestate.Poll{By: "spire"}, Hosts: hosts, Unknown: unknown})
	return observed
}

func TestAttestationResetConditions(t *testing.T) {
	namedHost := Options{NamedHosts: []string{"auth"}}
	for _, tc := range []struct {
		line    string
		state   keylimestate.State
		options Options
		want    string // expected change; "" if nothing is written
	}{
		{line: `attest = "base"`, state: keylimestate.Attested},
		{line: `attest = "base"`, state: keylimestate.Attested, options: namedHost},
		{line: `attest = "base"`, state: keylimestate.Failing},
		{line: `attest = "base"`, state: keylimestate.Failing, options: namedHost},
		{line: `attest = "base"`, state: keylimestate.Deleted, want: "write"},
		{line: `attest = "base"`, state: keylimestate.Deleted, options: namedHost, want: "reset"},
		{line: `attest = "next"`, state: keylimestate.Attested, want: "write"},
		{line: `attest = "next"`, state: keylimestate.Failing, want: "reset"},
		{line: `attest = "next"`, state: keylimestate.Deleted, want: "write"},
		{line: ``, state: keylimestate.Attested},
		{line: ``, state: keylimestate.Attested, options: Options{Prune: true}, want: "delete"},
		{line: `attest = false`, state: keylimestate.Attested, want: "delete"},
	} {
		observed := newObservedWithKeylime([]keylimestate.Host{{Name: "auth", Active: true,
			Settings: &keylimestate.Settings{Policy: "base", Address: "10.0.0.2", Revision: 1},
			Binding:  &keylimestate.Binding{Managed: true, Revision: 1},
			Status:   keylimestate.Status{State: tc.state}}})
		observed.Hosts["auth"] = openbao.Host{TPMIDs: []attest.TPMID{tpmA}, LastSeen: time.Now()}
		got := ""
		for _, change := range mustCompare(t, mustParse(t, keylimeFleetFile+tc.line), observed, tc.options).Changes() {
			if change.Path != "auth/tpm/host/auth/keylime" {
				continue
			}
			got = string(change.Verb)
			if change.Data["reset"] == true {
				got = "reset"
			}
		}
		if got != tc.want {
			t.Errorf("%s, %s, %+v: got %q, want %q", tc.line, tc.state, tc.options, got, tc.want)
		}
	}
}

func TestNamingHostClearsNoFailure(t *testing.T) {
	violation := &keylimestate.Violation{Reason: "bad file"}
	for name, tc := range map[string]struct {
		status    keylimestate.Status
		violation *keylimestate.Violation
		kept      string
		want      string // the settings that are written
	}{
		"failed":                  {status: keylimestate.Status{State: keylimestate.Failing}},
		"violation, then passing": {status: keylimestate.Status{State: keylimestate.Attested}, violation: violation},
		"violation, then away":    {status: keylimestate.Status{State: keylimestate.GivenUp}, violation: violation},
		"failed, then deleted":    {status: keylimestate.Status{State: keylimestate.Deleted, Agent: keylimestate.Agent{Failing: true}}},
		"failed with a new key":   {status: keylimestate.Status{State: keylimestate.Failing, Cause: keylimestate.CauseNewAK}},
		"failed a kept policy":    {status: keylimestate.Status{State: keylimestate.Failing}, kept: "omen-kept-1", want: "reset false, replace true"},
		"away":                    {status: keylimestate.Status{State: keylimestate.GivenUp}, want: "reset true, replace true"},
		"new key":                 {status: keylimestate.Status{State: keylimestate.Unreachable, Cause: keylimestate.CauseNewAK}, want: "reset true, replace true"},
	} {
		observed := newObservedWithKeylime([]keylimestate.Host{{Name: "auth", Active: true,
			Settings: &keylimestate.Settings{Policy: "base", Address: "10.0.0.2", Revision: 1},
			Binding:  &keylimestate.Binding{Managed: true, Revision: 1, ManualPolicies: keylimestate.Policies{Runtime: tc.kept}},
			Status:   tc.status, Violation: tc.violation}})
		observed.Hosts["auth"] = openbao.Host{TPMIDs: []attest.TPMID{tpmA}, LastSeen: time.Now()}
		got := ""
		for _, change := range mustCompare(t, mustParse(t, keylimeFleetFile+`attest = "base"`), observed, Options{NamedHosts: []string{"auth"}}).Changes() {
			if change.Path == "auth/tpm/host/auth/keylime" {
				got = fmt.Sprintf("reset %v, replace %v", change.Data["reset"], change.Data["replace_policy"])
			}
		}
		if got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

func TestPlanWarnsAboutAgentWithoutMTLS(t *testing.T) {
	const wantCommand = `keylime_tenant -c update --uuid u -t 10.0.0.2 --tpm_policy '{"15":["00"]}' --runtime-policy POLICY.json`
	passingAgent := keylimestate.Agent{UUID: "u", Added: true, Address: "10.0.0.2", NoMTLS: true, HasRuntimePolicy: true, TPMPolicy: `{"15":["00"]}`}
	failingAgent := passingAgent
	mtlsAgent := passingAgent
	failingAgent.Failing = true
	mtlsAgent.NoMTLS = false
	for name, tc := range map[string]struct {
		line     string
		observed *Observed
		want     string
	}{
		"without attest":      {observed: newObservedWithKeylime(nil, keylimestate.Machine{Agent: passingAgent}), want: wantCommand},
		"passing with attest": {line: "attest = true", observed: newObservedWithKeylime(nil, keylimestate.Machine{Agent: passingAgent})},
		"failing with attest": {line: "attest = true", observed: newObservedWithKeylime(nil, keylimestate.Machine{Agent: failingAgent}), want: wantCommand},
		"mTLS is on":          {observed: newObservedWithKeylime(nil, keylimestate.Machine{Agent: mtlsAgent})},
		"no agent":            {observed: newObservedWithKeylime(nil)},
		"nothing is known":    {observed: newEmptyObserved(), want: "keylime_tenant -c update --uuid UUID -t 10.0.0.2"},
	} {
		warnings := strings.Join(mustCompare(t, mustParse(t, keylimeFleetFile+tc.line), tc.observed, Options{}).Warnings, "\n")
		if strings.Contains(warnings, "WARNING") != (tc.want != "") || !strings.Contains(warnings, tc.want) {
			t.Errorf("%s: %s", name, warnings)
		}
	}
}

func TestOnlyControllerGetsKeylimePolicyRule(t *testing.T) {
	for extraHost, want := range map[string]int{
		"[host.laptop]\ntenant = [\"laptop.example.test\"]\n":      1,
		"[host.second]\nverifier = [\"verifier2.example.test\"]\n": 0,
	} {
		got := 0
		for _, change := range mustCompare(t, mustParse(t, keylimeFleetFile+extraHost), newEmptyObserved(), Options{}).Changes() {
			policy, _ := change.Data["policy"].(string)
			got += strings.Count(policy, `path "auth/tpm/keylime"`)
		}
		if got != want {
			t.Errorf("%q: %d policies have the rule, want %d", extraHost, got, want)
		}
	}
}

func TestPushAgentRequiresRuntimePolicy(t *testing.T) {
	file := mustParse(t, strings.Replace(keylimeFleetFile, `agent = ["agent.example.test"]`, "push_agent = true\nattest = true", 1))
	if _, err := Compare(file, newEmptyObserved(), Options{}); err == nil || !strings.Contains(err.Error(), "needs a policy") {
		t.Errorf("got %v", err)
	}
}

func TestChangeOfMode(t *testing.T) {
	pushFile := strings.Replace(keylimeFleetFile, `agent = ["agent.example.test"]`, "push_agent = true", 1)
	for name, tc := range map[string]struct {
		file, storedAddress string
		refuses, warns      bool
	}{
		"to push":                  {file: pushFile + "attest = 'base'", storedAddress: "10.0.0.2", warns: true},
		"to push without a policy": {file: pushFile + "attest = true", storedAddress: "10.0.0.2", refuses: true},
		"to pull":                  {file: keylimeFleetFile + "attest = true", warns: true},
		"stays in push mode":       {file: pushFile + "attest = true"},
		"stays in pull mode":       {file: keylimeFleetFile + "attest = true", storedAddress: "10.0.0.2"},
	} {
		record := keylimestate.Record{Settings: &keylimestate.Settings{Address: tc.storedAddress}}
		observed := newObservedWithKeylime([]keylimestate.Host{{Name: "auth", Active: true, Record: record}})
		diff, err := Compare(mustParse(t, tc.file), observed, Options{})
		if (err != nil) != tc.refuses {
			t.Errorf("%s: got the error %v", name, err)
		}
		if err == nil && strings.Contains(strings.Join(diff.Warnings, "\n"), "the verifier changes") != tc.warns {
			t.Errorf("%s: got %q", name, diff.Warnings)
		}
	}
}

func TestNewAttestWarnsAboutOldVerifier(t *testing.T) {
	for _, tc := range []struct {
		version, line string
		warns         bool
	}{{version: "2.1", line: "attest = true", warns: true}, {version: "2.1", warns: false}, {version: "2.3", line: "attest = true", warns: false}, {version: "2.10", line: "attest = true", warns: false}} {
		observed := newObservedWithKeylime(nil)
		observed.Keylime.Poll.APIVersion = tc.version
		warnings := mustCompare(t, mustParse(t, keylimeFleetFile+tc.line), observed, Options{}).Warnings
		if strings.Contains(strings.Join(warnings, "\n"), "needs Keylime 7.12.2") != tc.warns {
			t.Errorf("%+v: got %q", tc, warnings)
		}
	}
}

// keylimeServerFile defines the host that runs Keylime's servers. It occupies lines 1 to 6 of a
// fleet file.
const keylimeServerFile = serverLine + `[host.spire]
address = "10.0.0.1"
verifier = ["verifier.test"]
registrar = ["registrar.test"]
tenant = ["tenant.test"]
`

func TestAttestationSuggestsCommandForEachState(t *testing.T) {
	for _, tc := range []struct {
		attest bool
		status keylimestate.Status
		want   string
	}{
		{attest: true, status: keylimestate.Status{State: keylimestate.Attested}},
		{attest: true, status: keylimestate.Status{State: keylimestate.Failing}, want: "omen enable auth"},
		{attest: true, status: keylimestate.Status{State: keylimestate.Failing, Cause: keylimestate.CauseNewAK}, want: "omen enable auth"},
		{attest: true, status: keylimestate.Status{State: keylimestate.GivenUp, Cause: keylimestate.CauseNewAK}, want: "omen apply auth"},
		{attest: true, status: keylimestate.Status{State: keylimestate.Deleted, Agent: keylimestate.Agent{Failing: true}}, want: "omen enable auth"},
		{attest: true, status: keylimestate.Status{State: keylimestate.Deleted}, want: "omen apply auth"},
		{attest: false, status: keylimestate.Status{State: keylimestate.Failing}, want: "keylime_tenant -c update --uuid u"},
		{attest: false, status: keylimestate.Status{State: keylimestate.Failing, Agent: keylimestate.Agent{Push: true}}, want: "keylime_tenant -c update --uuid u --push-model"},
		{attest: false, status: keylimestate.Status{State: keylimestate.GivenUp}, want: "keylime_tenant -c update --uuid u"},
		{attest: false, status: keylimestate.Status{State: keylimestate.GivenUp, Agent: keylimestate.Agent{NoMTLS: true}}, want: "keylime_tenant -c update --uuid u"},
		{attest: true, status: keylimestate.Status{State: keylimestate.GivenUp}, want: "omen-agent doctor"},
		{attest: true, status: keylimestate.Status{State: keylimestate.TimedOut}, want: "omen-agent doctor"},
		{attest: true, status: keylimestate.Status{State: keylimestate.Duplicate, ExtraUUID: "b"}, want: "Delete a record that no host uses"},
		{attest: true, status: keylimestate.Status{State: keylimestate.NotAdded, Cause: keylimestate.CauseNoPolicy},
			want: "omen runtime-policy create base SOURCE"},
	} {
		tc.status.UUID = "u"
		record := keylimestate.Record{Status: tc.status}
		if tc.attest {
			record.Settings = &keylimestate.Settings{Policy: "base"}
			record.Binding = &keylimestate.Binding{}
		}
		attestations := newObservedWithKeylime([]keylimestate.Host{{Name: "auth", Active: true, Record: record}}).Keylime
		if a := attestations.ForHost("auth", true); !strings.Contains(a.Hint+a.Command, tc.want) || (a.Detail == "") != (tc.want == "") {
			t.Errorf("%+v: got %+v, want %q", tc.status, *a, tc.want)
		}
		attestations.Poll.Stale = true
		if a := attestations.ForHost("auth", true); a.State != keylimestate.Unknown {
			t.Errorf("%+v: a stale state is shown as %s", tc.status, a.State)
		}
	}
}
