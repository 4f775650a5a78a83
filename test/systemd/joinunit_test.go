// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// TestPackageRemovalDisablesJoinUnit checks that neither package enables omen-agent-join.service,
// and that removing the package stops and disables it.
func TestPackageRemovalDisablesJoinUnit(t *testing.T) {
	const unit = "omen-agent-join.service"
	const dropInDir = "/run/systemd/system/" + unit + ".d"
	const wantsLink = "/etc/systemd/system/multi-user.target.wants/" + unit
	f := newFixture(t)
	t.Cleanup(f.purgePackage)
	for _, tc := range []struct {
		program         string
		install, remove []string
	}{
		{"rpm", []string{"--install", "--nodeps", rpmFile}, []string{"--erase", "--nodeps", "omen-agent"}},
		{"dpkg", []string{"--install", packageFile}, []string{"--remove", "omen-agent"}},
	} {
		f.run(tc.program, tc.install...)
		f.wantProperties(unit, map[string]string{"LoadState": "loaded", "UnitFileState": "disabled", "ActiveState": "inactive"})
		f.writeFile(dropInDir+"/90-test.conf", "[Unit]\nConditionPathExists=\n[Service]\nExecStart=\nExecStart=/bin/sleep infinity\n")
		f.systemctl("enable", "--now", unit)
		f.wantProperties(unit, map[string]string{"ActiveState": "active"})
		f.run(tc.program, tc.remove...)
		f.wantProperties(unit, map[string]string{"ActiveState": "inactive"})
		if _, err := os.Lstat(wantsLink); err == nil {
			t.Errorf("%s leaves %s", tc.program, wantsLink)
		}
		must.OK(f.t, os.RemoveAll(dropInDir))
	}
}
