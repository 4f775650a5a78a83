// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/setup"
)

func TestTrustIsSuggestedOnlyForLimitedRoot(t *testing.T) {
	for _, domains := range [][]string{nil, {"example.test"}} {
		var out strings.Builder
		printCAs(&out, setup.CAStatus{CAs: []setup.CA{{IsRoot: true, Domains: domains}}, Hosts: setup.RootTrust{Agent: []string{"web"}}})
		if strings.Contains(out.String(), "trust = true") != (domains != nil) {
			t.Errorf("with the domains %q:\n%s", domains, &out)
		}
	}
}
