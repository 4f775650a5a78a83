// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/config"
)

// givenKey is the variable by which a process of the agent's unit knows what the generator had
// opened for it when it was started.
const givenKey = "OMEN_AGENT_GIVEN"

// What the unit as shipped does not have, beside another device.
const (
	needsProcesses = "processes"
	needsSignals   = "signals"
	needsStart     = "start"
)

// Lacking is what a configuration needs of the agent's unit, and a process of that unit, with
// this environment, was not given. A unit that may start programs has no sandbox.
func Lacking(c *config.Config, environment []string) []string {
	var given []string
	for _, variable := range environment {
		if words, found := strings.CutPrefix(variable, givenKey+"="); found {
			given = strings.Split(words, ",")
		}
	}
	p, _ := makePlan(c, isThere)
	return slices.DeleteFunc(p.needs, func(need string) bool {
		return slices.Contains(given, need) || slices.Contains(given, needsStart)
	})
}
