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

func TestPlanDoesNotGuessAboutHookIfItCanReadPolicy(t *testing.T) {
	for _, tc := range []struct {
		isListed, isKnown bool
		want              string
	}{
		{isListed: true, isKnown: true},
		{isKnown: true, want: `which runtime policy "base" does not list`},
		{want: "unless the runtime policy lists it"},
	} {
		options := Options{ListsPath: func(string, string) (bool, bool) { return tc.isListed, tc.isKnown }}
		diff := mustCompare(t, mustParse(t, keylimeFleetFile+"attest = 'base'\nalarm.command = ['/opt/hook']"), newObservedWithKeylime(nil), options)
		warnings := strings.Join(diff.Warnings, "\n")
		if !strings.Contains(warnings, tc.want) || strings.Contains(warnings, "/opt/hook") == tc.isListed {
			t.Errorf("%+v: got the warnings %q", tc, warnings)
		}
	}
}
