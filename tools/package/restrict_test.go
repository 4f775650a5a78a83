// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"

	"funlab.casa/omen/tools/program"
)

func TestUpgradeHidesSettingsFromOtherUsers(t *testing.T) {
	const files = " agent.toml agent.toml.before-join.1 joined/agent.toml joined/before.toml waiting.json ansible-join-arguments"
	spec := agentPackage(generatedFiles{})
	spec.files = nil // only the scripts matter
	spec.formatFiles = nil
	first := buildFakePackages(t, "v1.0.0", spec, "first")
	second := buildFakePackages(t, "v1.0.1", spec, "second")
	forEachManager(t, func(t *testing.T, s sandbox) {
		s.mustRun("rm -rf /etc/omen-agent; " + s.installCommand(first, program.Agent))
		s.mustRun("cd /etc/omen-agent; umask 022; mkdir joined; touch joined/root.pem agent.toml.before-join.2" + files + "; chmod 0640 agent.toml.before-join.2")
		s.mustRun(s.installCommand(second, program.Agent))
		got := s.mustRun("cd /etc/omen-agent; stat --printf '%a ' joined/root.pem agent.toml.before-join.2" + files)
		if want := "644 640 " + strings.Repeat("600 ", 6); got != want {
			t.Errorf("the modes are %s, want %s", got, want)
		}
	})
}
