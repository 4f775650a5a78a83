// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"strings"
	"testing"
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
