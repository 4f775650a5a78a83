// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"

	"funlab.casa/omen/tools/program"
)

func TestUpgradeKeepsUpdateScriptOnlyWhileSiteRunsIt(t *testing.T) {
	const (
		dir     = "/usr/share/omen/updates"
		unit    = "/etc/systemd/system/updates.service"
		message = "Your copy stays there"
	)
	spec := operatorPackage(generatedFiles{})
	next := buildFakePackages(t, "v1.0.1", spec, "next")
	later := buildFakePackages(t, "v1.0.2", spec, "later")
	spec.files = append(spec.files,
		file{path: dir + "/omen-updates.sh", content: []byte("echo published\n")},
		file{path: dir + "/omen-updates.service", content: []byte("[Service]\nExecStart=/bin/bash " + dir + "/omen-updates.sh\n")})
	spec.scripts = nil
	old := buildFakePackages(t, "v1.0.0", spec, "old")
	forEachManager(t, func(t *testing.T, s sandbox) {
		s.mustRun(s.installCommand(old, program.Operator))
		if output := s.mustRun(s.installCommand(next, program.Operator)); strings.Contains(output, message) {
			t.Errorf("without a unit, the upgrade printed:\n%s", output)
		}
		s.mustRun("test ! -e " + dir + "/omen-updates.sh")

		for _, install := range []string{"cp", "ln -s"} {
			s.mustRun("rm -rf " + dir + " " + unit + "; " + s.installCommand(old, program.Operator) + "; " + install + " " + dir + "/omen-updates.service " + unit)
			for _, version := range []string{next, later} {
				if output := s.mustRun(s.installCommand(version, program.Operator)); !strings.Contains(output, message) {
					t.Errorf("after %s, the upgrade printed:\n%s", install, output)
				}
				if output := s.mustRun("test ! -e " + dir + ".kept; $(sed -n s/^ExecStart=//p " + unit + ")"); output != "published\n" {
					t.Errorf("after %s, the unit's command printed %q", install, output)
				}
			}
		}
	})
}
