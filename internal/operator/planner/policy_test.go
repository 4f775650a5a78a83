// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"strings"
	"testing"
)

// TestCompareIgnoresPolicyFormatting checks that reformatting a policy causes no change and
// leaves its PKI roles managed, and that a policy with different permissions is corrected.
func TestCompareIgnoresPolicyFormatting(t *testing.T) {
	observed := newEmptyObserved()
	for _, change := range mustCompare(t, mustParse(t, customProgramsFile), observed, Options{}).Changes() {
		observed.applyChange(change)
	}
	formatted := strings.NewReplacer("        =", " =", `{ "csr" = [], "ttl" = [],`, "{\n ttl = []\n csr = []\n", "}\npath", "}\n\n# ours\npath").Replace(observed.Policies["web3"])
	for text, wantDiffers := range map[string]bool{
		formatted: false,
		formatted + `path "secret/a" { capabilities = ["read"] }`:                  false,
		formatted + `path "pki_int/roles/web3.shop" { capabilities = ["update"] }`: true,
		strings.Replace(formatted, "ttl =", "alt_names =", 1):                      true,
		strings.Replace(formatted, `required_parameters = ["csr"]`, "", 1):         true,
	} {
		observed.Policies["web3"] = text
		if diff := mustCompare(t, mustParse(t, customProgramsFile), observed, Options{}); diff.Empty() == wantDiffers {
			t.Errorf("%q for\n%s", planLines(diff), text)
		}
	}
	observed.Policies["web3"] = formatted
	if diff := mustCompare(t, mustParse(t, serverLine+"[host.web3]\ntpm = \""+tpmA+"\"\n"), observed, Options{Prune: true}); diff.Empty() || len(diff.Hosts[0].RemovedNames) != 2 {
		t.Errorf("pruned: %q", planLines(diff))
	}
}
