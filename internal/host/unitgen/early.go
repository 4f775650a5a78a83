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
	p, _ := makePlan(c, pathExists)
	p.resolveOrdering(root)
	return p.early
}

// resolveOrdering finds the early units by the unit files below root. Most of them can still wait for the
// unsealing, which needs no network; the others leave the order. It also finds the companions.
func (p *plan) resolveOrdering(root string) {
	graph := readOrderGraph(root)
	p.companions = findCompanions(graph, p.consumers)
	p.consumers = slices.DeleteFunc(p.consumers, func(unit string) bool {
		chain := graph.shortestPath(unit, unitfile.Agent)
		if chain != nil {
			p.early = append(p.early, Early{unit, chain})
		}
		return chain != nil && graph.shortestPath(unit, unitfile.Unseal) != nil
	})
}
