// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/install/unitfile"
	"funlab.casa/omen/internal/host/config"
)

// Early is a unit that reads certificates, and that the agent itself starts after, as part of the
// network for example. It cannot wait for the agent: systemd breaks an ordering cycle by dropping a
// unit from the boot.
type Early struct {
	Unit string
	Way  []string // from it to the agent
}

// String describes the cycle.
func (e Early) String() string {
	return fmt.Sprintf("unit %s does not wait for omen-agent, which starts after it: %s", e.Unit, strings.Join(e.Way, ", "))
}

// FindEarly finds them among the units of a configuration, by the unit files below root.
func FindEarly(c *config.Config, root string) []Early {
	p, _ := makePlan(c, isThere)
	p.sortOut(root)
	return p.early
}

// sortOut finds the early units by the unit files below root. Most of them can still wait for the
// unsealing, which needs no network; the others leave the order. It also finds the companions.
func (p *plan) sortOut(root string) {
	s := readSequence(root)
	p.companions = findCompanions(s, p.before)
	p.before = slices.DeleteFunc(p.before, func(unit string) bool {
		way := s.way(unit, unitfile.Agent)
		if way != nil {
			p.early = append(p.early, Early{unit, way})
		}
		return way != nil && s.way(unit, unitfile.Unseal) != nil
	})
}
