// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/keylimestate"
)

func TestPlanWarnsAboutUnpackagedHooks(t *testing.T) {
	const hook = "\nalarm.command = ['/usr/local/bin/hook']"
	for lines, want := range map[string]bool{
		`attest = "base"` + hook: true,
		`attest = true` + hook:   false,
		"attest = 'base'\nalarm.command = ['/bin/sh', '/usr/local/bin/hook']": false,
	} {
		diff := mustCompare(t, mustParse(t, keylimeFleetFile+lines), newObservedWithKeylime(nil), Options{})
		if got := strings.Contains(strings.Join(diff.Warnings, "\n"), "omen runtime-policy add "); got != want {
			t.Errorf("%s: got the warnings %q", lines, diff.Warnings)
		}
	}
}

func TestViolationHintDependsOnPolicyKind(t *testing.T) {
	for reason, want := range map[string]string{
		"invalid quote, ima.validation.ima-ng.not_in_allowlist": "omen runtime-policy check base web",
		"invalid quote, pcr_validation.invalid_pcr_15":          violationLogCommand(),
	} {
		e := attestationExplainer{host: "web"}
		e.Status = keylimestate.Status{Reason: reason, Findings: keylimestate.Findings{Violation: true, Policy: "base"}}
		var a Attestation
		e.explainFailure(&a)
		if a.Command != want {
			t.Errorf("%s: got %q, want %q", reason, a.Command, want)
		}
	}
}
