// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"fmt"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestAttestationReplacesOnlyStockValues(t *testing.T) {
	v4 := Attestation{Registrar: "192.0.2.1", Verifier: "192.0.2.2", Address: "192.0.2.3", Mode: ModePush}
	v6 := Attestation{Registrar: "2001:db8::1", Verifier: "2001:db8::2"}
	const evidence = "{certification_keys_server_identifier ak} {uefi_logs_evidence_version 2.1}"
	const agentWithoutRegistrar = "[{ip 0.0.0.0} {contact_ip 192.0.2.3}]"
	for name, tc := range map[string]struct {
		attestation               Attestation
		profile                   string
		mainFile, laterDropIn     string // content of the main file, and of a drop-in that sorts last
		environment, local        []string
		want                      string
		wantFinding, wantBlocking bool
	}{
		"nothing configured":   {profile: Agent, want: "[]"},
		"agent without attest": {attestation: v6, profile: Agent, want: "[]"},
		"stock agent": {
			attestation: v4, profile: Agent, mainFile: `ip = "127.0.0.1"`,
			want: "[{registrar_ip 192.0.2.1} {ip 0.0.0.0} {contact_ip 192.0.2.3}]",
		},
		"address too long for the registrar": {
			attestation: Attestation{Registrar: "192.0.2.1", Address: "node1.example.test"}, profile: Agent,
			want: "[{registrar_ip 192.0.2.1} {ip 0.0.0.0}]",
		},
		"registrar by name":          {attestation: v4, profile: Agent, mainFile: `registrar_ip = "spire"`, want: agentWithoutRegistrar},
		"another registrar":          {attestation: v4, profile: Agent, mainFile: `registrar_ip = "192.0.2.9"`, want: agentWithoutRegistrar, wantFinding: true},
		"stock value read last":      {attestation: v4, profile: Agent, laterDropIn: `registrar_ip = "127.0.0.1"`, want: agentWithoutRegistrar, wantFinding: true, wantBlocking: true},
		"variable of unknown value":  {attestation: v4, profile: Agent, environment: []string{"KEYLIME_AGENT_REGISTRAR_IP"}, want: agentWithoutRegistrar},
		"push agent":                 {attestation: v6, profile: PushAgent, want: "[{registrar_ip 2001:db8::1} {verifier_url https://[2001:db8::2]:8881} " + evidence + "]"},
		"verifier on another port":   {attestation: v4, profile: PushAgent, mainFile: `verifier_url = "https://192.0.2.2:443"`, want: "[{registrar_ip 192.0.2.1} " + evidence + "]"},
		"stock verifier":             {attestation: v4, profile: Verifier, mainFile: "ip = \"127.0.0.1\"\nmode = pull", want: "[{ip 0.0.0.0} {mode push}]"},
		"verifier in the other mode": {attestation: v4, profile: Verifier, environment: []string{"KEYLIME_VERIFIER_MODE=pull"}, want: "[{ip 0.0.0.0}]", wantFinding: true, wantBlocking: true},
		"registrar on IPv6":          {attestation: v6, profile: Registrar, want: "[{ip ::}]"},
		"registrar on one address":   {attestation: v4, profile: Registrar, mainFile: "ip = 192.0.2.1", want: "[]"},
		"registrar on the loopback":  {attestation: v4, profile: Registrar, mainFile: "ip = localhost", want: "[]", wantFinding: true, wantBlocking: true},
		"address in a variable":      {attestation: v4, profile: Verifier, mainFile: "ip = 127.0.0.1", environment: []string{"KEYLIME_VERIFIER_IP=0.0.0.0"}, want: "[{mode push}]"},
		"withheld address":           {attestation: v4, profile: Verifier, mainFile: "ip = 127.0.0.1", environment: []string{"KEYLIME_VERIFIER_IP="}, want: "[{mode push}]"},
		"loopback in a variable":     {attestation: v4, profile: Registrar, environment: []string{"KEYLIME_REGISTRAR_IP=", "KEYLIME_REGISTRAR_IP=127.0.0.1"}, want: "[]", wantFinding: true, wantBlocking: true},
		"tenant with its verifier":   {attestation: v4, profile: Tenant, local: []string{Verifier}, want: "[{registrar_ip 192.0.2.1}]"},
		"tenant with IPv6 servers":   {attestation: v6, profile: Tenant, local: []string{Verifier, Registrar}, want: "[{verifier_ip 2001:db8::2} {registrar_ip 2001:db8::1}]"},
	} {
		root, _ := newConfigDir(t)
		profile, _ := Find(tc.profile)
		section := "[" + profile.Component + "]\n"
		writeConfig(t, root, profile.Component+".conf", section+tc.mainFile+"\n")
		writeConfig(t, root, profile.Component+".conf.d/90-site.conf", section+tc.laterDropIn+"\n")
		writeConfig(t, root, profile.Component+".conf.d/"+DropInFile, section+"ip = \"192.0.2.99\"\n") // simulates an earlier installation
		settings, findings, err := tc.attestation.Settings(root, profile, tc.environment, tc.local)
		must.OK(t, err)
		if fmt.Sprint(settings) != tc.want || (len(findings) > 0) != tc.wantFinding || (BlockingError(findings) != nil) != tc.wantBlocking {
			t.Errorf("%s: got %v and %v, want %s", name, settings, findings, tc.want)
		}
	}
}

func TestTenantGetsAddressOfBoundLocalServer(t *testing.T) {
	root, _ := newConfigDir(t)
	writeConfig(t, root, "verifier.conf.d/verifier-ip.conf", "[verifier]\nip = 192.0.2.2  # see the unit\n")
	writeConfig(t, root, "registrar.conf.d/registrar-ip.conf", "[registrar]\nip = 0.0.0.0\n")
	tenant, _ := Find(Tenant)
	attestation := Attestation{Registrar: "bao.example.test", Verifier: "bao.example.test"}
	settings, _, err := attestation.Settings(root, tenant, nil, []string{Verifier, Registrar})
	if want := "[{verifier_ip 192.0.2.2}]"; err != nil || fmt.Sprint(settings) != want {
		t.Errorf("got %v, %v, want %s", settings, err, want)
	}
}
