// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/shared/config"
)

// grantedPrivilegesEnv is the environment variable that lists the privileges granted to the agent's
// process. The generator sets it in a drop-in, so it reflects the configuration at the time the
// process started.
const grantedPrivilegesEnv = "OMEN_AGENT_GIVEN"

// Privileges that the generator can grant in addition to those of the packaged agent unit. Access
// to a non-default TPM is also a privilege; its name is the device path.
const (
	privilegeProcesses = "processes"
	privilegeSignals   = "signals"
	privilegeStart     = "start"
)

// MissingPrivileges returns the privileges that c requires but that the agent process lacks,
// according to the process's environment. A process with the "start" privilege runs without a
// sandbox, so it lacks nothing.
func MissingPrivileges(c *config.Config, environment []string) []string {
	var granted []string
	for _, variable := range environment {
		if list, ok := strings.CutPrefix(variable, grantedPrivilegesEnv+"="); ok {
			granted = strings.Split(list, ",")
		}
	}
	p, _ := makePlan(c, pathExists)
	return slices.DeleteFunc(p.privileges, func(need string) bool {
		return slices.Contains(granted, need) || slices.Contains(granted, privilegeStart)
	})
}
