// SPDX-License-Identifier: Apache-2.0

//go:build long

package crash

import (
	"testing"

	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/tpmsim"
)

// TestJoinSurvivesFaults kills a join, or fails one of its system calls. The operator's agent.toml
// must survive, the error message must be accurate, and the next join must reach the intended
// state.
func TestJoinSurvivesFaults(t *testing.T) {
	scenarios := []struct {
		name            string
		config          string   // the operator's agent.toml, if any
		earlierProfiles []string // profiles of an earlier, successful join
		profiles        []string
		mutateDocument  func(*joindoc.Document) // derives a new join document from the earlier one
		rejected        bool                    // OpenBao rejects a certificate, which rolls the join back
		// skipEarlyCalls injects no faults until agent.toml is replaced, because another scenario
		// covers those system calls.
		skipEarlyCalls bool
	}{
		{name: "first", config: joinOperatorConfig, profiles: []string{"shop"}},
		{name: "first-refused", config: joinOperatorConfig, profiles: []string{"blog"}, rejected: true, skipEarlyCalls: true},
		{name: "no-config-refused", profiles: []string{"blog"}, rejected: true},
		{name: "update", config: joinOperatorConfig, earlierProfiles: []string{"shop"}, profiles: []string{"shop", "secret:app"},
			mutateDocument: func(d *joindoc.Document) { d.TLSServerName = "127.0.0.1" }},
		{name: "update-refused", config: joinOperatorConfig, earlierProfiles: []string{"shop"}, profiles: []string{"shop", "blog"}, rejected: true, skipEarlyCalls: true},
		{name: "new-document-refused", earlierProfiles: []string{"shop"}, profiles: []string{"shop"}, rejected: true, skipEarlyCalls: true,
			mutateDocument: func(d *joindoc.Document) { d.PKI = *d.KeylimeClients }},
	}
	f := newAgentFleet(t)
	tpms := tpmsim.StartN(t, len(scenarios))
	for i, s := range scenarios {
		h := f.newHost(t, s.name, tpms[i])
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			if s.config != "" {
				h.writeFile(t, agentConfig, s.config)
			}
			if s.earlierProfiles != nil {
				must.OK(t, h.run(h.joinArgs(s.earlierProfiles...)...).err)
			}
			if s.mutateDocument != nil {
				h.useNewDocument(t, s.mutateDocument)
			}
			c := &joinChecker{host: h, args: h.joinArgs(s.profiles...), wantRejected: s.rejected, checkedStates: map[string]bool{}}
			c.recordBaseline(t)
			sweep := agentSweep{args: c.args, focusPaths: []string{agentConfigDir + "/joined", agentConfig}, check: c.check}
			if s.skipEarlyCalls {
				sweep.startAt = func(c call) bool { return c.name == "renameat2" && c.paths()[1] == agentConfig }
			}
			h.sweepFaults(t, sweep)
		})
	}
}
