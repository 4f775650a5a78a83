// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// No package enables the unit of a waiting join. Removal stops and disables it.
func TestJoinUnitOfPackages(t *testing.T) {
	const unit = "omen-agent-join.service"
	const running, link = "/run/systemd/system/" + unit + ".d", "/etc/systemd/system/multi-user.target.wants/" + unit
	m := newMachine(t)
	t.Cleanup(m.purgePackage)
	for _, p := range []struct {
		program         string
		install, remove []string
	}{
		{"rpm", []string{"--install", "--nodeps", rpmFile}, []string{"--erase", "--nodeps", "omen-agent"}},
		{"dpkg", []string{"--install", packageFile}, []string{"--remove", "omen-agent"}},
	} {
		m.run(p.program, p.install...)
		m.expect(unit, map[string]string{"LoadState": "loaded", "UnitFileState": "disabled", "ActiveState": "inactive"})
		m.write(running+"/90-test.conf", "[Unit]\nConditionPathExists=\n[Service]\nExecStart=\nExecStart=/bin/sleep infinity\n")
		m.systemctl("enable", "--now", unit)
		m.expect(unit, map[string]string{"ActiveState": "active"})
		m.run(p.program, p.remove...)
		m.expect(unit, map[string]string{"ActiveState": "inactive"})
		if _, err := os.Lstat(link); err == nil {
			t.Errorf("%s leaves %s", p.program, link)
		}
		must.OK(m.t, os.RemoveAll(running))
	}
}
