// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/config"
)

// grantedEnv is the environment variable that lists the privileges which the generator had granted
// when the agent's process started.
const grantedEnv = "OMEN_AGENT_GIVEN"

// Privileges that the packaged agent unit lacks and the generator can grant. Access to a
// non-default TPM is another privilege, and is named by the device path.
const (
	needsProcesses = "processes"
	needsSignals   = "signals"
	needsStart     = "start"
)

// MissingPrivileges returns the privileges that c requires but that were not granted to the agent
// process with the given environment. A process that may start programs runs without a sandbox, so
// it lacks nothing.
func MissingPrivileges(c *config.Config, environment []string) []string {
	var granted []string
	for _, variable := range environment {
		if list, ok := strings.CutPrefix(variable, grantedEnv+"="); ok {
			granted = strings.Split(list, ",")
		}
	}
	p, _ := makePlan(c, pathExists)
	return slices.DeleteFunc(p.needs, func(need string) bool {
		return slices.Contains(granted, need) || slices.Contains(granted, needsStart)
	})
}
