// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"fmt"
	"testing"
)

func TestParseRulesRejectsInvalidPolicy(t *testing.T) {
	for _, text := range []string{`path "a" {`, `path "a" "b"`, `path "a" { capabilities = 3 }`} {
		if p, err := ParseRules(text); err == nil {
			t.Errorf("%s: read as %v", text, p)
		}
	}
}

func FuzzParseRules(f *testing.F) {
	f.Add(`path "pki_int/sign/+/{{identity.entity.id}}*" { capabilities = ["update"] }`, "pki_int/sign/a/b")
	f.Add(`{"path": {"a*": {"policy": "write"}}}`, "a")
	f.Fuzz(func(_ *testing.T, text, path string) {
		p, err := ParseRules(text)
		if err == nil {
			_ = fmt.Sprint(p.AllowsWrite(path))
		}
	})
}

// Parameter constraints and other extra fields must not hide a rule from the audit.
func TestParseRulesAcceptsExtraFields(t *testing.T) {
	for _, text := range []string{
		`{"path": {"a": {"capabilities": ["update"], "allowed_parameters": {"csr": [], "ttl": ["1h", 5]}}, "b": {"policy": "read"}}}`,
		`name = "x" path "/a" { policy = "write" allowed_parameters { "*" = [] } denied_parameters = { "b" = [true, 1.5, {c = "d"}, ["e"]] } }`,
		`path "a" { capabilities = ["update"] allowed_parameters = {} max_wrapping_ttl = 90 control_group { factor "f" { identity { approvals = 1 } } } }`,
	} {
		if rules, err := ParseRules(text); err != nil || !rules.AllowsWrite("a") {
			t.Errorf("%s: read as %v: %v", text, rules, err)
		}
	}
}
