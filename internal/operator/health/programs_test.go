// SPDX-License-Identifier: Apache-2.0

package health

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/report"
)

func TestAttestProgramsIsProblemUntilProgramsAreChecked(t *testing.T) {
	for want, stage := range map[string]keylimestate.Stage{
		"OpenBao does not have attest_programs": "",
		"Programs are not checked":              keylimestate.StageResolving,
		"":                                      keylimestate.StageChecked,
	} {
		f := newFixture(t)
		f.file.Hosts[0].AttestPrograms = true
		f.web.Report.PackageManager = report.Apt
		f.requireAttestation(func(s *keylimestate.Fleet) {
			web := &s.Hosts[0]
			web.Settings.Programs = stage != ""
			web.Programs = &keylimestate.Programs{Stage: stage}
			if stage == keylimestate.StageChecked {
				web.Status.Policy = keylimestate.HostPolicyPrefix + strings.Repeat("a", 64)
			}
		})
		f.Keylime.ExplainPrograms(f.web.Keylime, "web", f.web.LastReport())
		got := ""
		for _, finding := range Assess(f.Snapshot, f.file).Findings {
			if finding.Level == Problem {
				got += finding.Message
			}
		}
		if !strings.HasPrefix(got, want) || (want == "") != (got == "") {
			t.Errorf("%s: got %q, want %q", stage, got, want)
		}
	}
}

func TestExemptTmpfsIsProblemAndExemptOverlayIsNote(t *testing.T) {
	for kind, isHealthy := range map[report.IMAGapKind]bool{report.GapTmpfs: false, report.GapOverlay: true} {
		f := newFixture(t)
		f.file.Hosts[0].AttestPrograms = true
		f.web.Report.PackageManager = report.Apt
		f.web.Report.IMAGap = report.IMAGap{Kind: kind, Rule: "dont_measure"}
		f.requireAttestation(func(s *keylimestate.Fleet) {
			web := &s.Hosts[0]
			web.Settings.Programs = true
			web.Programs = &keylimestate.Programs{Stage: keylimestate.StageChecked}
			web.Status.Policy = keylimestate.HostPolicyPrefix + strings.Repeat("a", 64)
		})
		f.Keylime.ExplainPrograms(f.web.Keylime, "web", f.web.LastReport())
		r := Assess(f.Snapshot, f.file)
		if r.OK != isHealthy || len(r.Findings) != 1 || !strings.Contains(r.Findings[0].Message, `the rule "dont_measure"`) {
			t.Errorf("%s: healthy: %t, findings: %v", kind, r.OK, r.ByHost())
		}
	}
}
