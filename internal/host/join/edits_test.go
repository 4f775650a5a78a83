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

func testEdits(t testing.TB, programs ...string) []tableEdit {
	t.Helper()
	d := &joindoc.Document{
		Addresses: []string{"https://bao.example.test:8200", "https://BAO.example.test:8200"}, AuthPath: "auth/tpm", Role: "omen", Namespace: "a\"b\n[tpm]",
		PKI: joindoc.Mount{Path: "pki_int"}, KeylimeClients: &joindoc.Mount{Path: "pki_keylime_clients"},
	}
	edits, err := documentEdits(d, programs, "/etc/omen-agent/joined")
	if err != nil {
		t.Fatal(err)
	}
	return edits
}

func TestApplyEditsPreservesOtherText(t *testing.T) {
	edits := testEdits(t, "nginx")
	edits[0].keys[3].value = ""
	const openbao = `[openbao]
addresses = ["https://bao.example.test:8200"]
ca_file = "/etc/omen-agent/joined/openbao-ca.pem"
auth_path = "auth/tpm"
role = "omen"
`
	const otherTables = `
[pki]
path = "pki_int"
anchor = "/etc/omen-agent/joined/root.pem"

[[certificate]]
name = "nginx"
profile = "nginx"
`
	for name, tc := range map[string]struct{ before, after string }{
		"no file":                               {"", openbao + otherTables},
		"only machine settings":                 {"# of rack 7\n[tpm]\nek = \"p256\" # the other one is slow", "# of rack 7\n[tpm]\nek = \"p256\" # the other one is slow\n\n" + openbao + otherTables},
		"already up to date":                    {openbao + otherTables, openbao + otherTables},
		"same values with different formatting": {"[openbao] # ours\nrole='omen'\n\"auth_path\" = \"auth/tpm\"\n  ca_file = \"/etc/omen-agent/joined/openbao-ca.pem\"\naddresses = [\n \"https://bao.example.test:8200\",\n]\nwanted_name=\"x\"\n" + otherTables, ""},
		"another server": {
			"[openbao]\naddresses = [\n  \"https://old.example.test\",\n]\nnamespace = \"old\"\nrole = \"omen\" # stays\n\n[[certificate]]\nname = \"web\"\nprofile = \"nginx\"\n[certificate.service]\nunit = \"x.service\"\n",
			"[openbao]\naddresses = [\"https://bao.example.test:8200\"]\nrole = \"omen\" # stays\nca_file = \"/etc/omen-agent/joined/openbao-ca.pem\"\nauth_path = \"auth/tpm\"\n\n[[certificate]]\nname = \"web\"\nprofile = \"nginx\"\n[certificate.service]\nunit = \"x.service\"\n\n[pki]\npath = \"pki_int\"\nanchor = \"/etc/omen-agent/joined/root.pem\"\n",
		},
		"existing service settings": {
			"[[certificate]]\nprofile = \"nginx\"\n[certificate.service]\nunit = \"x.service\"\n",
			"[[certificate]]\nprofile = \"nginx\"\nname = \"nginx\"\n[certificate.service]\nunit = \"x.service\"\n\n" + openbao + "\n[pki]\npath = \"pki_int\"\nanchor = \"/etc/omen-agent/joined/root.pem\"\n",
		},
	} {
		got := mustEdit(t, tc.before, edits...)
		if tc.after == "" {
			tc.after = tc.before
		}
		if got != tc.after {
			t.Errorf("%s:\n%s\nwant\n%s", name, got, tc.after)
		}
	}
}

// TestHasFleetSettings checks that hardware settings and service commands do not count as fleet
// settings.
func TestHasFleetSettings(t *testing.T) {
	const service = "[[certificate]]\nprofile = \"keylime-verifier\"\n[certificate.service]\nstart = [\"/opt/verifier\"]\n"
	for text, want := range map[string]bool{
		"": false,
		"[tpm]\nek = \"p256\"\n[boot]\n" + service: false,
		"[openbao]\n" + service:                    true,
		"[pki]\n":                                  true,
		service + "[[certificate]]\nprofile = \"nginx\"\ncommon_name = \"web3.test\"\n": true,
		service + "[[certificate]]\nprofile = \"nginx\"\npath = \"pki\"\n":              true,
		"Certificate = [{profile = 'nginx'}]\n[TPM]":                                    false,
		"certificate = [{Role = 'web'}]":                                                true,
		"certificate = 1\n":                                                             true,
	} {
		p := &currentConfig{tables: map[string]any{}}
		if _, err := toml.Decode(text, &p.tables); err != nil {
			t.Fatal(err)
		}
		p.tables = canonicalTable(p.tables)
		if got := p.hasFleetSettings(); got != want {
			t.Errorf("%v of\n%s", got, text)
		}
	}
}

// An error must point to the line in the operator's agent.toml, not to the line in the edited
// draft.
func TestOriginalLine(t *testing.T) {
	before := "[tpm]\n[[certificate]]\nprofile = \"nginx\"\n[certificate.service]\nunit = \"x\"\n[[certificate]]\nprofile = \"tenant\"\n[certificate.service]\nunit = \"x\"\n"
	after := mustEdit(t, before, testEdits(t, "nginx")...)
	lines := strings.Split(after, "\n")
	unitLines := 0
	for i, line := range lines {
		switch original := originalLine(before, after, i+1); {
		case strings.HasPrefix(line, "name = ") && original != 0:
			t.Errorf("added line %q maps to original line %d", line, original)
		case line == "unit = \"x\"":
			unitLines++
			if want := 1 + 4*unitLines; original != want {
				t.Errorf("line %d was %d, not %d", i+1, original, want)
			}
		}
	}
	if unitLines != 2 || originalLine(before, after, len(lines)+1) != 0 {
		t.Errorf("%d lines of two in\n%s", unitLines, after)
	}
}

// TestDocumentValuesCannotInjectTOML checks that strings from the join document remain plain
// values, even if they contain TOML syntax.
func TestDocumentValuesCannotInjectTOML(t *testing.T) {
	edits := testEdits(t, "nginx", "tenant")
	edits[0].keys[5].value = "x\"\n[[certificate]]\nname = \"evil\"\n#"
	text := mustEdit(t, "", edits...)
	var decoded struct {
		OpenBao      struct{ Role, Namespace string }
		Certificates []any `toml:"certificate"`
		TPM          any
	}
	if _, err := toml.Decode(text, &decoded); err != nil {
		t.Fatalf("%v in\n%s", err, text)
	}
	if decoded.OpenBao.Role != edits[0].keys[5].value || decoded.OpenBao.Namespace != edits[0].keys[3].value || len(decoded.Certificates) != 2 || decoded.TPM != nil {
		t.Errorf("read back as %+v", decoded)
	}
	if secondPass := mustEdit(t, text, edits...); secondPass != text {
		t.Errorf("applying the edits twice changes the text:\n%s", secondPass)
	}
}

// TestDocumentCannotChangeLocalSettings checks that a malicious join document can control only how
// the host reaches OpenBao and which mounts sign. It must not be able to set a local path, owner,
// command, unit or option.
func TestDocumentCannotChangeLocalSettings(t *testing.T) {
	const injection = "/etc/shadow\"\n[certificate.service]\nreload = [\"/bin/sh\"]\n[openbao]\nca_file = \"/tmp/x"
	hostileDocument := &joindoc.Document{
		Addresses: []string{injection}, TLSServerName: injection, Namespace: injection, AuthPath: injection, Role: injection, ServerCA: injection,
		PKI: joindoc.Mount{Path: injection, Root: injection}, KeylimeClients: &joindoc.Mount{Path: injection, Root: injection},
	}
	allowedKeys := []string{"openbao.addresses", "openbao.tls_server_name", "openbao.namespace", "openbao.auth_path", "openbao.role", "pki.path", "certificate.path"}
	edits, err := documentEdits(hostileDocument, program.BuiltInNames(), "/etc/omen-agent/joined")
	if err != nil {
		t.Fatal(err)
	}
	text := mustEdit(t, "", edits...)
	var decoded map[string]any
	if _, err := toml.Decode(text, &decoded); err != nil {
		t.Fatal(err)
	}
	injectedValues := 0
	for _, entry := range flatten("", decoded) {
		if strings.Contains(entry.value, injection) {
			injectedValues++
			if !slices.Contains(allowedKeys, entry.key) {
				t.Errorf("the server decides %s", entry.key)
			}
		} else if strings.Contains(entry.value, "shadow") || strings.Contains(entry.key, "service") {
			t.Errorf("%s = %s", entry.key, entry.value)
		}
	}
	if injectedValues < len(allowedKeys) {
		t.Errorf("%d values are the server's:\n%s", injectedValues, text)
	}
}

type keyValue struct{ key, value string }

// flatten returns all leaf values of a decoded TOML document with their dotted keys.
func flatten(key string, value any) (entries []keyValue) {
	switch value := value.(type) {
	case map[string]any:
		for name, inner := range value {
			entries = append(entries, flatten(strings.TrimPrefix(key+"."+name, "."), inner)...)
		}
	case []map[string]any:
		for _, inner := range value {
			entries = append(entries, flatten(key, inner)...)
		}
	default:
		entries = append(entries, keyValue{key, fmt.Sprint(value)})
	}
	return entries
}

func FuzzApplyEdits(f *testing.F) {
	f.Add("[tpm]\nek = \"p256\"\n")
	f.Add("[openbao]\naddresses = [\n\"x\",\n]\n[[certificate]]\nprofile = 'nginx'")
	f.Add("tpm.ek = 1\r\n[ tpm ]")
	edits := testEdits(f, "nginx")
	f.Fuzz(func(t *testing.T, before string) {
		after, err := applyEdits(before, edits...)
		if err != nil {
			return
		}
		if secondPass, err := applyEdits(after, edits...); err == nil && secondPass != after {
			t.Errorf("applying the edits twice changes the text:\n%s\n%s", after, secondPass)
		}
	})
}

func TestExtraArgumentsEditConfig(t *testing.T) {
	const (
		keylimeTable = "[keylime]\nclient_ca = \"/ca\"\n"
		trust        = "\n[[certificate]]\nname = \"trust\"\nprofile = \"trust\"\n"
		restic       = "\n[[secret]]\nname = \"restic\"\nowner = \"backup\"\n[secret.service]\nunit = \"restic.service\"\n"
		resticNotes  = "# removed with its secret: secret.restic.owner = \"backup\"\n# removed with its secret: secret.restic.service.unit = \"restic.service\"\n"
		wifi         = "\n# of the roof\n[[secret]]\nname = \"wifi\"\n"
	)
	for _, tc := range []struct{ before, args, after string }{
		{keylimeTable, "trust quarantine", keylimeTable + "quarantine = true\n" + trust},
		{keylimeTable + "quarantine = true\n" + trust, "no-trust no-quarantine", keylimeTable},
		{keylimeTable + trust, "trust-any-name", keylimeTable + strings.Replace(trust, `profile = "trust"`, `profile = "trust-any-name"`, 1)},
		{keylimeTable + restic, "secret:restic secret:wifi", keylimeTable + restic + "\n[[secret]]\nname = \"wifi\"\n"},
		{keylimeTable + restic + wifi, "no-secret:restic", keylimeTable + resticNotes + wifi},
		{"[tpm]\n" + wifi, "no-trust no-quarantine no-secret:restic", "[tpm]\n" + wifi},
	} {
		_, extras, err := program.SplitArgs(strings.Fields(tc.args))
		if got := mustEdit(t, tc.before, extraEdits(extras)...); err != nil || got != tc.after {
			t.Errorf("%s: %v\n%s\nwant\n%s", tc.args, err, got, tc.after)
		}
	}
}
