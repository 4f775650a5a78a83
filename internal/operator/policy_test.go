// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"slices"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/must"
)

// The audit evaluates policies locally. Its result must match the capabilities that OpenBao gives
// to a token with the same policies.
func TestPolicyEvaluationMatchesOpenBao(t *testing.T) {
	f := testServer.NewFleet(t)
	paths := []string{
		"pki_int/sign/web3.nginx", "pki_int/sign/web4.nginx", "pki_int/sign/web3.nginx/x", "pki_int/issuer/a/sign/web3.nginx",
		"pki_int/roles/web3.nginx", "auth/tpm/host/web3", "auth/tpm/host/web3/enable",
	}
	policyTexts := map[string]string{
		"own":     `path "pki_int/sign/web3.nginx" { capabilities = ["update"] required_parameters = ["csr"] allowed_parameters = { "csr" = [] } }`,
		"slash":   `path "/pki_int/sign/web3.nginx" { capabilities = ["update"] }`,
		"old":     `path "pki_int/sign/*" { policy = "write" }`,
		"reader":  `path "pki_int/*" { capabilities = ["read", "list"] }`,
		"segment": `path "pki_int/issuer/+/sign/web3.nginx" { capabilities = ["update"] } path "auth/+/host/+" { capabilities = ["create"] }`,
		"but one": "path \"pki_int/sign/*\" {\n  capabilities = [\"update\"]\n}\npath \"pki_int/sign/web4.nginx\" {\n  capabilities = [\"deny\"]\n}",
		"nearer":  `path "pki_int/sign/web*" { capabilities = ["read"] } path "pki_int/+/web4.nginx" { capabilities = ["update"] }`,
		"all":     `path "*" { capabilities = ["create", "read", "update", "delete", "list", "sudo"] }`,
		"json":    `{"path": {"auth/tpm/*": {"capabilities": ["patch"]}}}`,
		"nothing": ``,
	}
	parsed := map[string]openbao.Rules{}
	for name, text := range policyTexts {
		if text != "" {
			f.Write("sys/policies/acl/"+name, map[string]any{"policy": text})
		}
		p, err := openbao.ParseRules(text)
		must.OK(t, err)
		parsed[name] = p
	}
	combinations := [][]string{{"own", "old"}, {"reader", "old"}, {"reader", "own"}, {"old", "but one"}, {"nearer", "own"}, {"all", "but one"}}
	for name := range policyTexts {
		combinations = append(combinations, []string{name})
	}
	for _, names := range combinations {
		var policies openbao.Rules
		for _, name := range names {
			policies = append(policies, parsed[name]...)
		}
		capabilities := f.Capabilities(names, paths)
		for _, path := range paths {
			want := slices.ContainsFunc(capabilities[path], func(c string) bool {
				return slices.Contains([]string{"create", "update", "patch", "delete", "root"}, c)
			})
			if got := policies.AllowsWrite(path); got != want {
				t.Errorf("%v at %s: writes %t, OpenBao says %v", names, path, got, capabilities[path])
			}
		}
	}
}
