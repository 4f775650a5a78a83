// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/config"
)

// grantedEnv is the variable by which a process of the agent's unit knows what the generator had
// opened for it when it was started.
const grantedEnv = "OMEN_AGENT_GIVEN"

// What the unit as shipped does not have, beside another device.
const (
	needsProcesses = "processes"
	needsSignals   = "signals"
	needsStart     = "start"
)

// Lacking is what a configuration needs of the agent's unit, and a process of that unit, with
// this environment, was not given. A unit that may start programs has no sandbox.
func Lacking(c *config.Config, environment []string) []string {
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
