// SPDX-License-Identifier: Apache-2.0

package breakage

import (
	"encoding/json"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/testutil/must"
)

// wantHostViewAgrees checks that "omen host" has every finding of "omen status" about the host, unless
// it cannot show the host at all. It does not compare messages, because they contain ages.
func (e *testEnv) wantHostViewAgrees(status statusResult) {
	e.t.Helper()
	want := (&health.Report{Findings: status.Findings}).About("web")
	if len(want) == 0 {
		return
	}
	var view struct{ Findings []*health.Finding }
	result := e.run("omen host web --json")
	if result.Code != 0 {
		return
	}
	must.OK(e.t, json.Unmarshal([]byte(result.Stdout), &view))
	for _, f := range want {
		isSame := func(g *health.Finding) bool { return g.Level == f.Level && g.Step == f.Step && g.Command == f.Command }
		if !slices.ContainsFunc(view.Findings, isSame) {
			e.t.Errorf("omen host lacks the finding %q:\n%s", f.Message, result.Stdout)
		}
	}
}

// costlyChecks send signing requests, so only doctor runs them. The manual lists them.
var costlyChecks = []string{"pki-role", "pki-names", "pki-other-host", "pki-client-auth"}

func (e *testEnv) hostHasAlarms() bool {
	e.t.Helper()
	var status struct{ Alarms []any }
	result := e.runOnWeb("omen-agent status --json")
	must.OK(e.t, json.Unmarshal([]byte(result.Stdout), &status))
	return len(status.Alarms) > 0
}

// wantDoctorAgrees checks that neither status says that all is well if doctor finds a problem.
func (e *testEnv) wantDoctorAgrees(status statusResult) {
	e.t.Helper()
	if status.code != 0 && e.hostHasAlarms() {
		return
	}
	if doctor := e.runOnWeb("omen-agent doctor --skip " + strings.Join(costlyChecks, ",")); doctor.Code != 0 {
		e.t.Errorf("doctor finds a problem:\n%s\nomen status:\n%s\nomen-agent status:\n%s", doctor.Stdout, status.output, e.runOnWeb("omen-agent status").Stdout)
	}
}

// wantHintedCommandsAgree checks the hints whose command only diagnoses. followHints checks that the
// other commands repair the fault.
func (e *testEnv) wantHintedCommandsAgree(status statusResult) {
	e.t.Helper()
	for _, f := range status.Findings {
		if f.Command == "omen-agent status" && !e.hostHasAlarms() || f.Command == "omen ca" && e.run(f.Command).Code == 0 {
			e.t.Errorf("%s does not show the problem %q", f.Command, f.Message)
		}
	}
}
