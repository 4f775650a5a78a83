// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"strings"
	"testing"
)

// A policy that was only formatted is no difference, and its roles are still ours. One that allows
// something else is corrected.
func TestFormattedPolicy(t *testing.T) {
	there := empty()
	for _, c := range compared(t, parsed(t, shop), there, Options{}).Changes() {
		there.make(c)
	}
	formatted := strings.NewReplacer("        =", " =", `{ "csr" = [], "ttl" = [],`, "{\n ttl = []\n csr = []\n", "}\npath", "}\n\n# ours\npath").Replace(there.Policies["web3"])
	for text, differs := range map[string]bool{
		formatted: false,
		formatted + `path "secret/a" { capabilities = ["read"] }`:                  false,
		formatted + `path "pki_int/roles/web3.shop" { capabilities = ["update"] }`: true,
		strings.Replace(formatted, "ttl =", "alt_names =", 1):                      true,
		strings.Replace(formatted, `required_parameters = ["csr"]`, "", 1):         true,
	} {
		there.Policies["web3"] = text
		if diff := compared(t, parsed(t, shop), there, Options{}); diff.Empty() == differs {
			t.Errorf("%q for\n%s", said(diff), text)
		}
	}
	there.Policies["web3"] = formatted
	if diff := compared(t, parsed(t, head+"[host.web3]\ntpm = \""+tpmA+"\"\n"), there, Options{Prune: true}); diff.Empty() || len(diff.Hosts[0].Losses) != 2 {
		t.Errorf("pruned: %q", said(diff))
	}
}
