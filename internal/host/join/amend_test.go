// SPDX-License-Identifier: Apache-2.0

package join

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/BurntSushi/toml"

	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
)

func someTables(t testing.TB, words ...string) []table {
	t.Helper()
	d := &joindoc.Document{
		Addresses: []string{"https://bao.example.test:8200", "https://BAO.example.test:8200"}, AuthPath: "auth/tpm", Role: "omen", Namespace: "a\"b\n[tpm]",
		PKI: joindoc.Mount{Path: "pki_int"}, KeylimeClients: &joindoc.Mount{Path: "pki_keylime_clients"},
	}
	made, err := tablesOf(d, words, "/etc/omen-agent/joined")
	if err != nil {
		t.Fatal(err)
	}
	return made
}

func TestAmend(t *testing.T) {
	ours := someTables(t, "nginx")
	ours[0].keys[3].value = ""
	const openbao = `[openbao]
addresses = ["https://bao.example.test:8200"]
ca_file = "/etc/omen-agent/joined/openbao-ca.pem"
auth_path = "auth/tpm"
role = "omen"
`
	const rest = `
[pki]
path = "pki_int"
anchor = "/etc/omen-agent/joined/root.pem"

[[certificate]]
name = "nginx"
profile = "nginx"
`
	for name, row := range map[string]struct{ before, after string }{
		"no file":             {"", openbao + rest},
		"how the machine is":  {"# of rack 7\n[tpm]\nek = \"p256\" # the other one is slow", "# of rack 7\n[tpm]\nek = \"p256\" # the other one is slow\n\n" + openbao + rest},
		"what join has said":  {openbao + rest, openbao + rest},
		"said in other words": {"[openbao] # ours\nrole='omen'\n\"auth_path\" = \"auth/tpm\"\n  ca_file = \"/etc/omen-agent/joined/openbao-ca.pem\"\naddresses = [\n \"https://bao.example.test:8200\",\n]\nwanted_name=\"x\"\n" + rest, ""},
		"another server": {
			"[openbao]\naddresses = [\n  \"https://old.example.test\",\n]\nnamespace = \"old\"\nrole = \"omen\" # stays\n\n[[certificate]]\nname = \"web\"\nprofile = \"nginx\"\n[certificate.service]\nunit = \"x.service\"\n",
			"[openbao]\naddresses = [\"https://bao.example.test:8200\"]\nrole = \"omen\" # stays\nca_file = \"/etc/omen-agent/joined/openbao-ca.pem\"\nauth_path = \"auth/tpm\"\n\n[[certificate]]\nname = \"web\"\nprofile = \"nginx\"\n[certificate.service]\nunit = \"x.service\"\n\n[pki]\npath = \"pki_int\"\nanchor = \"/etc/omen-agent/joined/root.pem\"\n",
		},
		"how a program starts": {
			"[[certificate]]\nprofile = \"nginx\"\n[certificate.service]\nunit = \"x.service\"\n",
			"[[certificate]]\nprofile = \"nginx\"\nname = \"nginx\"\n[certificate.service]\nunit = \"x.service\"\n\n" + openbao + "\n[pki]\npath = \"pki_int\"\nanchor = \"/etc/omen-agent/joined/root.pem\"\n",
		},
	} {
		got := amend(row.before, ours...)
		if row.after == "" {
			row.after = row.before
		}
		if got != row.after {
			t.Errorf("%s:\n%s\nwant\n%s", name, got, row.after)
		}
	}
}

// TestOfFleet: how a machine is, and how its programs start, is nothing that a fleet says.
func TestOfFleet(t *testing.T) {
	const service = "[[certificate]]\nprofile = \"keylime-verifier\"\n[certificate.service]\nstart = [\"/opt/verifier\"]\n"
	for text, want := range map[string]bool{
		"": false,
		"[tpm]\nek = \"p256\"\n[boot]\n" + service: false,
		"[openbao]\n" + service:                    true,
		"[pki]\n":                                  true,
		service + "[[certificate]]\nprofile = \"nginx\"\ncommon_name = \"web3.test\"\n": true,
		service + "[[certificate]]\nprofile = \"nginx\"\npath = \"pki\"\n":              true,
		"certificate = 1\n": true,
	} {
		p := &present{said: map[string]any{}}
		if _, err := toml.Decode(text, &p.said); err != nil {
			t.Fatal(err)
		}
		if got := p.ofFleet(); got != want {
			t.Errorf("%v of\n%s", got, text)
		}
	}
}

// TestLineBefore: a fault is shown where people wrote it.
func TestLineBefore(t *testing.T) {
	before := "[tpm]\n[[certificate]]\nprofile = \"nginx\"\n[certificate.service]\nunit = \"x\"\n[[certificate]]\nprofile = \"tenant\"\n[certificate.service]\nunit = \"x\"\n"
	after := amend(before, someTables(t, "nginx")...)
	lines := strings.Split(after, "\n")
	found := 0
	for i, line := range lines {
		switch was := lineBefore(before, after, i+1); {
		case strings.HasPrefix(line, "name = ") && was != 0:
			t.Errorf("%q, which nobody wrote, was line %d", line, was)
		case line == "unit = \"x\"":
			found++
			if want := 1 + 4*found; was != want {
				t.Errorf("line %d was %d, not %d", i+1, was, want)
			}
		}
	}
	if found != 2 || lineBefore(before, after, len(lines)+1) != 0 {
		t.Errorf("%d lines of two in\n%s", found, after)
	}
}

// TestTextStaysText: what a server puts into the document is a value, wherever it stands.
func TestTextStaysText(t *testing.T) {
	ours := someTables(t, "nginx", "tenant")
	ours[0].keys[5].value = "x\"\n[[certificate]]\nname = \"evil\"\n#"
	text := amend("", ours...)
	var read struct {
		OpenBao      struct{ Role, Namespace string }
		Certificates []any `toml:"certificate"`
		TPM          any
	}
	if _, err := toml.Decode(text, &read); err != nil {
		t.Fatalf("%v in\n%s", err, text)
	}
	if read.OpenBao.Role != ours[0].keys[5].value || read.OpenBao.Namespace != ours[0].keys[3].value || len(read.Certificates) != 2 || read.TPM != nil {
		t.Errorf("read back as %+v", read)
	}
	if again := amend(text, ours...); again != text {
		t.Errorf("amended twice it is another text:\n%s", again)
	}
}

// TestServerDecidesNothingOfThisHost: whoever writes the join document says where OpenBao is
// and who signs. No path, owner, command, unit or switch of this host follows from it.
func TestServerDecidesNothingOfThisHost(t *testing.T) {
	const evil = "/etc/shadow\"\n[certificate.service]\nreload = [\"/bin/sh\"]\n[openbao]\nca_file = \"/tmp/x"
	hostile := &joindoc.Document{
		Addresses: []string{evil}, TLSServerName: evil, Namespace: evil, AuthPath: evil, Role: evil, ServerCA: evil,
		PKI: joindoc.Mount{Path: evil, Root: evil}, KeylimeClients: &joindoc.Mount{Path: evil, Root: evil},
	}
	mayBe := []string{"openbao.addresses", "openbao.tls_server_name", "openbao.namespace", "openbao.auth_path", "openbao.role", "pki.path", "certificate.path"}
	made, err := tablesOf(hostile, program.Words(), "/etc/omen-agent/joined")
	if err != nil {
		t.Fatal(err)
	}
	text := amend("", made...)
	var read map[string]any
	if _, err := toml.Decode(text, &read); err != nil {
		t.Fatal(err)
	}
	found := 0
	for _, row := range flat("", read) {
		if strings.Contains(row.value, evil) {
			found++
			if !slices.Contains(mayBe, row.key) {
				t.Errorf("the server decides %s", row.key)
			}
		} else if strings.Contains(row.value, "shadow") || strings.Contains(row.key, "service") {
			t.Errorf("%s = %s", row.key, row.value)
		}
	}
	if found < len(mayBe) {
		t.Errorf("%d values are the server's:\n%s", found, text)
	}
}

type keyValue struct{ key, value string }

// flat are all values of a decoded file, with the keys that lead to them.
func flat(key string, value any) (all []keyValue) {
	switch value := value.(type) {
	case map[string]any:
		for name, inner := range value {
			all = append(all, flat(strings.TrimPrefix(key+"."+name, "."), inner)...)
		}
	case []map[string]any:
		for _, inner := range value {
			all = append(all, flat(key, inner)...)
		}
	default:
		all = append(all, keyValue{key, fmt.Sprint(value)})
	}
	return all
}

func FuzzAmend(f *testing.F) {
	f.Add("[tpm]\nek = \"p256\"\n")
	f.Add("[openbao]\naddresses = [\n\"x\",\n]\n[[certificate]]\nprofile = 'nginx'")
	f.Add("tpm.ek = 1\r\n[ tpm ]")
	ours := someTables(f, "nginx")
	f.Fuzz(func(t *testing.T, before string) {
		var read map[string]any
		if _, err := toml.Decode(before, &read); err != nil || strings.ContainsAny(before, "\r") {
			return
		}
		after := amend(before, ours...)
		again := amend(after, ours...)
		if _, bad := toml.Decode(after, &map[string]any{}); bad == nil && (again != after) {
			t.Errorf("amended twice it is another text:\n%s\n%s", after, again)
		}
	})
}

func TestExtras(t *testing.T) {
	const (
		own    = "[keylime]\nclient_ca = \"/ca\"\n"
		trust  = "\n[[certificate]]\nname = \"trust\"\nprofile = \"trust\"\n"
		restic = "\n[[secret]]\nname = \"restic\"\nowner = \"backup\"\n[secret.service]\nunit = \"restic.service\"\n"
		wifi   = "\n# of the roof\n[[secret]]\nname = \"wifi\"\n"
	)
	for _, row := range []struct{ before, words, after string }{
		{own, "trust quarantine", own + "quarantine = true\n" + trust},
		{own + "quarantine = true\n" + trust, "no-trust no-quarantine", own},
		{own + trust, "trust-any-name", own + strings.Replace(trust, `profile = "trust"`, `profile = "trust-any-name"`, 1)},
		{own + restic, "secret:restic secret:wifi", own + restic + "\n[[secret]]\nname = \"wifi\"\n"},
		{own + restic + wifi, "no-secret:restic", own + wifi},
		{"[tpm]\n" + wifi, "no-trust no-quarantine no-secret:restic", "[tpm]\n" + wifi},
	} {
		_, extras, err := program.Split(strings.Fields(row.words))
		if got := amend(row.before, extraTables(extras)...); err != nil || got != row.after {
			t.Errorf("%s: %v\n%s\nwant\n%s", row.words, err, got, row.after)
		}
	}
}
