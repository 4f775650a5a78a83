// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/testutil/must"
)

func TestBootSettingsFollowJoinOnlyIfItCreatedRecord(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*testRun)
		want   bool
	}{
		"created by the join":     {change: func(*testRun) {}, want: true},
		"created from the TPM ID": {change: func(r *testRun) { r.host.TPM = webTPM }, want: false},
		"enrolled earlier":        {change: func(r *testRun) { r.diff.New = false }, want: false},
	} {
		r := newTestRun(t)
		r.host.Boot = fleet.BootSigned
		r.diff.New = true
		tc.change(r)
		must.OK(t, r.applier.activateBoot(r.Client, r.host, r.diff, new(Result)))
		if strings.Contains(r.Written(), `"signers"`) != tc.want {
			t.Errorf("%s: wrote %q", name, r.Written())
		}
	}
}
