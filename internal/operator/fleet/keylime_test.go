// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"strings"
	"testing"
)

// keylimeServerFile defines the host that runs Keylime's servers. It occupies lines 1 to 6 of a
// fleet file.
const keylimeServerFile = serverLine + `[host.spire]
address = "10.0.0.1"
verifier = ["verifier.test"]
registrar = ["registrar.test"]
tenant = ["tenant.test"]
`

func TestAttestSettingInheritance(t *testing.T) {
	text := keylimeServerFile + `
[defaults]
attest = "base"
agent_version = "0.2.9"
[group.quotes]
attest = true
[host.a]
agent = ["a.test"]
[host.b]
group = "quotes"
address = "10.0.0.3"
agent = ["b.test"]
[host.c]
agent = ["c.test"]
attest = false
`
	f := mustParse(t, text)
	if err := validateWithSchema(t, compileSchema(t), text); err != nil {
		t.Error(err)
	}
	type result struct {
		attest                   Switch
		policy, version, address string
	}
	for name, want := range map[string]result{
		"a": {On, "base", "0.2.9", "a.test"}, "b": {On, "", "0.2.9", "10.0.0.3"},
		"c": {Off, "", "0.2.9", "c.test"}, "spire": {Unset, "", "", "10.0.0.1"},
	} {
		h := f.Find(name)
		if got := (result{h.Attest, h.Policy, h.AgentVersion, h.KeylimeAddress("agent")}); got != want {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
}

func TestKeylimeKeysAreValidated(t *testing.T) {
	const pullHost, pushHost = "[host.a]\nagent = \"a.test\"\n", "[host.b]\npush_agent = true\n"
	for _, tc := range []struct{ text, want string }{
		{keylimeServerFile + pullHost + "attest = \"a/b\"\n", ":9: invalid value for attest"},
		{keylimeServerFile + pullHost + "attest = \"\"\n", ":9: invalid value for attest"},
		{keylimeServerFile + pullHost + "attest = 1\n", ":9: invalid value for attest"},
		{keylimeServerFile + pullHost + "agent_version = \"0.2.9 x\"\n", `:9: invalid agent_version "0.2.9 x": give the version`},
		{keylimeServerFile + pullHost + "agent_version = \"0.2.8\"\n", ":9: agent_version 0.2.8 is too old"},
		{keylimeServerFile + pullHost + "push_agent = true\n", ":9: a has both agent and push_agent"},
		{keylimeServerFile + pullHost + "attest = true\n" + pushHost, ":11: a has a pull agent and b a push agent"},
		{keylimeServerFile + pullHost + pushHost + "attest = true\n", ":8: a has a pull agent and b a push agent"},
		{keylimeServerFile + pushHost + "agent_version = \"0.2.9\"\n", ":9: b has agent_version but no agent"},
		{keylimeServerFile + "attest = true\n", ":7: spire has attest but no Keylime agent"},
		{keylimeServerFile + "push_agent = true\n", ":7: push_agent cannot be combined with tenant"},
		{keylimeServerFile + "push_agent = \"yes\"\n", ":7: invalid value for push_agent"},
		{serverLine + pullHost + "attest = true\n", ":4: attest needs a host with registrar"},
		{keylimeServerFile + pullHost + "attest = true\nverifier = \"v.test\"\n", ":4: attest needs exactly one verifier, but it is listed for a, spire"},
		{keylimeServerFile + pullHost + "attest = true\n[host.c]\naddress = \"a.test\"\nagent = \"c.test\"\nattest = true\n", ":11: the verifier would reach both a and c at a.test"},
	} {
		_, err := Parse("fleet.toml", []byte(tc.text))
		if err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("got %v, want %q for\n%s", err, tc.want, tc.text)
		}
	}
	// Pull and push agents may be mixed if no host sets "attest", because Omen then does not set
	// the verifier's mode.
	mustParse(t, keylimeServerFile+pullHost+pushHost)
}

func TestControllerSelection(t *testing.T) {
	const tenantA, tenantZ = "[host.a]\ntenant = \"a.test\"\n", "[host.z]\ntenant = \"z.test\"\n"
	for want, text := range map[string]string{"a": serverLine + tenantA + tenantZ, "spire": keylimeServerFile + tenantA, "z": keylimeServerFile + tenantA + tenantZ + "quarantine = true\n"} {
		if got := mustParse(t, text).Controller(); got == nil || got.Name != want {
			t.Errorf("got %v, want %s", got, want)
		}
	}
	if got := mustParse(t, serverLine).Controller(); got != nil {
		t.Errorf("a fleet without a tenant has controller %s", got.Name)
	}
}

const (
	pullAgentLine   = "agent = [\"a.test\"]\n"
	serverHostLines = "[host.server]\nverifier = [\"s.test\"]\nregistrar = [\"s.test\"]\ntenant = [\"s.test\"]\n"
)

const (
	attestedLines   = pullAgentLine + "attest = \"base\"\n"
	requiringLines  = attestedLines + "require_attestation = true\n"
	requirementPath = "auth/tpm/host/a/require-attestation"
)

func TestRequireAttestationAppliesOnlyWithAttest(t *testing.T) {
	const defaults = serverLine + "[defaults]\nrequire_attestation = \"6h\"\n" + serverHostLines
	f := mustParse(t, defaults+"[host.a]\n"+attestedLines+"[host.b]\nnginx = [\"b.test\"]\n")
	if a, b := f.Find("a"), f.Find("b"); a.RequireAttestation != On || a.AttestationLimit.Hours() != 6 || b.RequireAttestation != Unset {
		t.Errorf("got %+v and %+v", a, b)
	}
	for lines, want := range map[string]string{
		pullAgentLine + "require_attestation = true\n":      "has require_attestation but not attest",
		attestedLines + "require_attestation = \"soon\"\n":  "invalid value for require_attestation",
		attestedLines + "require_attestation = \"0s\"\n":    "invalid value for require_attestation",
		attestedLines + "require_attestation = \"500ms\"\n": "invalid value for require_attestation",
		attestedLines + "require_attestation = 2\n":         "invalid value for require_attestation",
	} {
		if _, err := Parse("fleet.toml", []byte(oneHostFile+lines+serverHostLines)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v", lines, err)
		}
	}
}
