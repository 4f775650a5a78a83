// SPDX-License-Identifier: Apache-2.0

package health

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/snapshot"
)

func TestPinnedListenerIsProblemWithWayOut(t *testing.T) {
	chain := newChain(t, "site")
	pinned := []snapshot.Probe{{Address: address, Chain: chain[:1]}}
	for name, tc := range map[string]struct {
		change func(*fixture)
		want   string // in the hint or the command; "" if there is no such problem
	}{
		"chain to a CA": {func(f *fixture) { f.probe.Chain = chain }, ""},
		"self-signed":   {func(f *fixture) { f.probe.Chain = chain[1:] }, ""},
		"published":     {func(f *fixture) { f.Listeners["now"] = pinned }, `Then run "omen init --listener-ca FILE"`},
		"CA has not reached the host": {func(f *fixture) {
			f.useOlderDocument()
			f.Listeners["older"] = pinned
		}, "|omen apply"},
	} {
		f := newFixture(t)
		tc.change(f)
		got := ""
		for _, finding := range Assess(f.Snapshot, f.file).Findings {
			if finding.Level == Problem && strings.Contains(finding.Message, "but not its CA") {
				got = finding.Hint + "|" + finding.Command
			}
		}
		if !strings.Contains(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("%s: got %q", name, got)
		}
	}
}
