// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/json"
	"strings"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/testutil/must"
)

func TestVerifyOutputForSkippedCheck(t *testing.T) {
	found := []install.Finding{
		{Certificate: "agent", Check: "service runs"},
		{Certificate: "agent", Check: "agent is attested", Detail: "not checked: no verifier here"},
	}
	output := func(format string) (stdout, stderr string) {
		var out, log strings.Builder
		must.OK(t, showFindings((&cli{Output: format}).newInvocation(t.Context(), "verify", &out, &log), found))
		return out.String(), log.String()
	}

	text, _ := output("text")
	if want := "ok agent service runs not checked agent agent is attested no verifier here"; strings.Join(strings.Fields(text), " ") != want {
		t.Errorf("text:\n%s", text)
	}

	text, log := output("json")
	var list []finding
	if err := json.Unmarshal([]byte(text), &list); err != nil || len(list) != 1 || !list[0].OK || !strings.Contains(log, "no verifier here") {
		t.Errorf("JSON: %v\n%s\nlog: %s", err, text, log)
	}
}

func TestRenewOutputNamesStartedUnit(t *testing.T) {
	var out strings.Builder
	printOutcome(&out, &agent.Outcome{Started: []string{"web.service"}})
	if !strings.Contains(out.String(), "started\tweb.service") {
		t.Errorf("got:\n%s", &out)
	}
}
