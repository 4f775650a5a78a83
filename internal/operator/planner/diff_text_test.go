// SPDX-License-Identifier: Apache-2.0

package planner

import "testing"

func TestPlanListsLoopbackNamesUnlessImplied(t *testing.T) {
	for certificate, want := range map[string]string{
		"nginx":    "nginx: add a.test, localhost, 127.0.0.1",
		"tenant":   "tenant: add a.test, localhost, 127.0.0.1",
		"verifier": "verifier: add a.test",
	} {
		d := &HostDiff{AddedNames: []CertificateNames{{certificate, []string{"a.test", "localhost", "127.0.0.1"}}}}
		if got := d.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
