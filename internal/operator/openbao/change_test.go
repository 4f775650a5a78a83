// SPDX-License-Identifier: Apache-2.0

package openbao

import "testing"

func TestChangeStringIsShellCommand(t *testing.T) {
	for _, tc := range []struct {
		change Change
		want   string
	}{
		{Change{Verb: VerbWrite, Path: "auth/tpm/host/web3", Data: map[string]any{"tpm_ids": "sha256-00", "roles": "omen"}}, "bao write auth/tpm/host/web3 roles=omen tpm_ids=sha256-00"},
		{Change{Verb: VerbDelete, Path: "pki_int/roles/web3.nginx"}, "bao delete pki_int/roles/web3.nginx"},
		{Change{Verb: VerbWrite, Path: "auth/tpm/host/web3/enable"}, "bao write auth/tpm/host/web3/enable -force"},
		{Change{Verb: VerbWrite, Path: "a b", Data: map[string]any{"x": "it's $(reboot)"}}, `bao write 'a b' 'x=it'\''s $(reboot)'`},
		// As an argument, a leading @ would make bao read a file.
		{Change{Verb: VerbWrite, Path: "p", Data: map[string]any{"x": "@/etc/passwd"}}, "bao write p - <<'JSON'\n{\n  \"x\": \"@/etc/passwd\"\n}\nJSON"},
		{Change{Verb: VerbWrite, Path: "p", Data: map[string]any{"x": []string{"a", "b"}, "y": []string{}}}, "bao write p x=a x=b y="},
		{Change{Verb: VerbWrite, Path: "p", Data: map[string]any{"policy": "one\ntwo\n", "x": true}}, "bao write p policy=- x=true <<'END'\none\ntwo\nEND"},
		// A terminal would interpret unescaped control characters.
		{Change{Verb: VerbWrite, Path: "p\x1b", Data: map[string]any{"policy": "# \x1b[2J\u009b\n"}}, "bao write $'p\\x1b' - <<'JSON'\n{\n  \"policy\": \"# \\u001b[2J\\u009b\\n\"\n}\nJSON"},
		{Change{Verb: VerbWrite, Path: "p", Data: map[string]any{"x": "a\tb"}}, "bao write p - <<'JSON'\n{\n  \"x\": \"a\\tb\"\n}\nJSON"},
		// As an argument, a comma would split the list item.
		{Change{Verb: VerbPatch, Path: "p", Data: map[string]any{"x": []string{"a,b"}}}, "bao patch p - <<'JSON'\n{\n  \"x\": [\n    \"a,b\"\n  ]\n}\nJSON"},
	} {
		if got := tc.change.String(); got != tc.want {
			t.Errorf("got  %s\nwant %s", got, tc.want)
		}
	}
}
