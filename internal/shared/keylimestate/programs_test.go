// SPDX-License-Identifier: Apache-2.0

package keylimestate

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/must"
)

func TestHostPolicyNameIsValid(t *testing.T) {
	name := HostPolicyName(attest.TPMID("sha256-" + strings.Repeat("a", 64)))
	if !ValidPolicyName(name) || !IsHostPolicy(name) {
		t.Errorf("got %q", name)
	}
}

// Hosts choose the names and paths in their answers. They must not keep the controller from reporting.
func TestBoundedAnswersFitIntoReport(t *testing.T) {
	word := strings.Repeat("a", 128)
	refusal := Refusal{packagelist.Package{Name: word, Architecture: word, Version: word}, RefusedUnknown}
	for _, refused := range []int{0, 100} {
		answer := Programs{
			Stage: StageUnlisted, Detail: strings.Repeat("é<\xff", 1000),
			Refused: slices.Repeat([]Refusal{refusal}, refused), Paths: slices.Repeat([]string{"/" + strings.Repeat("<\xffé", 2000)}, 100),
		}.Bounded()
		report := Report{Hosts: slices.Repeat([]Update{{Host: "web", Status: Status{State: Attested}, Programs: answer}}, UpdatesPerReport)}
		text, err := json.Marshal(report)
		must.OK(t, err)
		var received Report
		must.OK(t, json.Unmarshal(text, &received))
		must.OK(t, received.Check())
		if len(text) > MaxReportSize/2 || !received.Hosts[0].Programs.Equal(answer) {
			t.Errorf("the report has %d bytes, and carries %+v", len(text), received.Hosts[0].Programs)
		}
		if answer.RefusedCount != refused || answer.PathCount != 100 || len(answer.Paths)+len(answer.Refused) == 0 {
			t.Errorf("got %+v", answer)
		}
	}
}

func TestInvalidAnswerIsRejected(t *testing.T) {
	valid := packagelist.Package{Name: "curl", Architecture: "all", Version: "1"}
	for field, answer := range map[string]Programs{
		"stage":         {Stage: "done"},
		"detail":        {Stage: StageBlocked, Detail: strings.Repeat("x", MaxTextLength+1)},
		"list":          {Stage: StageChecked, List: "x"},
		"additions":     {Stage: StageChecked, Additions: "x"},
		"refused":       {Stage: StageChecked, Refused: []Refusal{{valid, "other"}}, RefusedCount: 1},
		"refused_count": {Stage: StageChecked, Refused: []Refusal{{valid, RefusedLimit}}},
		"paths":         {Stage: StageUnlisted, Paths: make([]string, MaxListed+1), PathCount: 50},
		"path_count":    {Stage: StageUnlisted, PathCount: -1},
		"size":          {Stage: StageUnlisted, Paths: []string{strings.Repeat("x", maxProgramsSize)}, PathCount: 1},
	} {
		err := Update{Host: "web", Status: Status{State: Attested}, Programs: &answer}.Check()
		if err == nil || !strings.HasPrefix(err.Error(), "invalid "+field+" in") {
			t.Errorf("%s: got %v", field, err)
		}
	}
}
