// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"strings"
	"testing"
)

// keylimeServer takes lines 1 to 6 of a fleet file.
const keylimeServer = head + `[host.spire]
address = "10.0.0.1"
verifier = ["verifier.test"]
registrar = ["registrar.test"]
tenant = ["tenant.test"]
`

func TestAttestIsInheritedOnlyByAgents(t *testing.T) {
	text := keylimeServer + `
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
	f := parsed(t, text)
	if err := judged(t, schema(t), text); err != nil {
		t.Error(err)
	}
	type result struct {
		attest                   Switch
		policy, version, address string
	}
	for name, want := range map[string]result{
		"a": {On, "base", "0.2.9", "a.test"}, "b": {On, "", "0.2.9", "10.0.0.3"},
		"c": {Off, "", "0.2.9", "c.test"}, "spire": {Unsaid, "", "", "10.0.0.1"},
	} {
		h := f.Find(name)
		if got := (result{h.Attest, h.Policy, h.AgentVersion, h.KeylimeAddress("agent")}); got != want {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
}

func TestKeylimeKeysAreValidated(t *testing.T) {
	const pull, push = "[host.a]\nagent = \"a.test\"\n", "[host.b]\npush_agent = true\n"
	for _, c := range []struct{ text, want string }{
		{keylimeServer + pull + "attest = \"a/b\"\n", ":9: invalid value for attest"},
		{keylimeServer + pull + "attest = \"\"\n", ":9: invalid value for attest"},
		{keylimeServer + pull + "attest = 1\n", ":9: invalid value for attest"},
		{keylimeServer + pull + "agent_version = \"0.2.9 x\"\n", `:9: invalid agent_version "0.2.9 x": give the version`},
		{keylimeServer + pull + "agent_version = \"0.2.8\"\n", ":9: agent_version 0.2.8 is too old"},
		{keylimeServer + pull + "push_agent = true\n", ":9: a has both agent and push_agent"},
		{keylimeServer + pull + "attest = true\n" + push, ":11: a has a pull agent and b a push agent"},
		{keylimeServer + pull + push + "attest = true\n", ":8: a has a pull agent and b a push agent"},
		{keylimeServer + push + "agent_version = \"0.2.9\"\n", ":9: b has agent_version but no agent"},
		{keylimeServer + "attest = true\n", ":7: spire has attest but no Keylime agent"},
		{keylimeServer + "push_agent = true\n", ":7: push_agent cannot be combined with tenant"},
		{keylimeServer + "push_agent = \"yes\"\n", ":7: invalid value for push_agent"},
		{head + pull + "attest = true\n", ":4: attest needs a host with registrar"},
		{keylimeServer + pull + "attest = true\nverifier = \"v.test\"\n", ":4: attest needs exactly one verifier, but it is listed for a, spire"},
		{keylimeServer + pull + "attest = true\n[host.c]\naddress = \"a.test\"\nagent = \"c.test\"\nattest = true\n", ":11: the verifier would reach both a and c at a.test"},
	} {
		_, err := Parse("fleet.toml", []byte(c.text))
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want %q for\n%s", err, c.want, c.text)
		}
	}
	parsed(t, keylimeServer+pull+push) // without attest, Omen does not set the verifier's mode
}

func TestControllerPrefersQuarantineThenVerifier(t *testing.T) {
	const a, z = "[host.a]\ntenant = \"a.test\"\n", "[host.z]\ntenant = \"z.test\"\n"
	for want, text := range map[string]string{"a": head + a + z, "spire": keylimeServer + a, "z": keylimeServer + a + z + "quarantine = true\n"} {
		if got := parsed(t, text).Controller(); got == nil || got.Name != want {
			t.Errorf("got %v, want %s", got, want)
		}
	}
	if got := parsed(t, head).Controller(); got != nil {
		t.Errorf("a fleet without a tenant has controller %s", got.Name)
	}
}
