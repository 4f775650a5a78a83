// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/autounseal"
	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/termsafe"
)

func TestPlanHasOneLinePerChange(t *testing.T) {
	diff := &planner.Diff{Hosts: []*planner.HostDiff{{Host: "kl", New: true, SSH: "root@kl", AddedNames: []planner.CertificateNames{
		{Certificate: "verifier", Names: []string{"verifier.test", "192.0.2.10"}},
		{Certificate: "tenant", Names: []string{"tenant.test"}},
	}}}}
	var output strings.Builder
	must.OK(t, termsafe.PrintJSONOrTable(&output, false, diff, printPlan))
	const want = `+ kl  enrol over SSH (root@kl)
      verifier: add verifier.test, 192.0.2.10
      tenant: add tenant.test
`
	if output.String() != want {
		t.Errorf("%s\nwant\n%s", &output, want)
	}
}

func TestHealthyStatusPrintsNotesAfterSummary(t *testing.T) {
	var output strings.Builder
	printStatus(&output, &health.Report{OK: true, Hosts: 2, Healthy: 2, Findings: []*health.Finding{
		{Level: health.NotChecked, Step: health.StepRestart, Message: "Run this on a node."},
	}})
	if want := "2 of 2 hosts are healthy.\nnote: Run this on a node.\n"; output.String() != want {
		t.Errorf("%s\nwant\n%s", &output, want)
	}
}

func TestInitOnWorkstationDoesNotSuggestAutoUnseal(t *testing.T) {
	var output strings.Builder
	printInitResult(&output, initOutput{Seal: autounseal.Shamir, remote: true})
	if strings.Contains(output.String(), "auto-unseal") {
		t.Error(output.String())
	}
}
