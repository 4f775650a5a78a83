// SPDX-License-Identifier: Apache-2.0

package main

import (
	"testing"

	"funlab.casa/omen/tools/program"
)

func TestOnlyDowngradeRemovesHooksOfApt(t *testing.T) {
	const hooks = " /etc/apt/apt.conf.d/10omen-agent /etc/dpkg/dpkg.cfg.d/omen-agent"
	older := buildFakePackages(t, "v1.0.0", agentPackage(generatedFiles{}), "#!/bin/sh\n")
	newer := buildFakePackages(t, "v1.0.1", agentPackage(generatedFiles{}), "#!/bin/sh\n")
	forEachManager(t, func(_ *testing.T, s sandbox) {
		if s.name != "dpkg" {
			return
		}
		s.mustRun(s.installCommand(older, program.Agent) + "; touch" + hooks)
		for range 2 {
			s.mustRun(s.installCommand(newer, program.Agent) + "; ls" + hooks)
		}
		s.mustRun(s.installCommand(older, program.Agent) + "; for hook in" + hooks + "; do test ! -e $hook; done")
	})
}
