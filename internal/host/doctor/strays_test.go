// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"testing"

	"funlab.casa/omen/internal/host/programfiles"
	"funlab.casa/omen/internal/testutil/dpkgtest"
)

var strayCheckTests = map[string]func(*testing.T){
	straysCheck: func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.wantResult(straysCheck, NotApplicable, "does not use dpkg")
		root := dpkgtest.NewRoot(t, h.root)
		root.Run("dpkg", "-i", dpkgtest.Build(t, "tool", "1"))
		h.wantOK(straysCheck)
		root.Write("/etc/cron.weekly/job", "#!/bin/sh\n", 0o755)
		h.wantResult(straysCheck, Warning, "1 program that no package has installed in this form: /etc/cron.weekly/job")

		wantByDefault := func(want Status) {
			t.Helper()
			if got := checkStrays(t.Context(), &checkEnv{Root: h.root}); got[0].Status != want {
				t.Errorf("got %+v, want %s", got, want)
			}
		}
		wantByDefault(NotApplicable)
		root.Write(programfiles.AptHookFile, programfiles.AptHook, 0o644)
		root.Write(programfiles.DpkgHookFile, programfiles.DpkgHook, 0o644)
		wantByDefault(Warning)
		root.Write("/var/lib/omen-agent/state/packages/record.json", `{"may_be_checked":true}`, 0o600)
		wantByDefault(NotApplicable)
	},
}
