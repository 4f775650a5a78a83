// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/unitfile"
)

// EarlyUnit is a unit that reads certificates but starts before the agent, for example because it
// brings up the network. Making it wait for the agent would create an ordering cycle, which systemd
// breaks by dropping a unit from the boot.
type EarlyUnit struct {
	Unit  string
	Chain []string // ordering chain from Unit to the agent
}

// String describes the ordering chain that prevents the unit from waiting for the agent.
func (e EarlyUnit) String() string {
	return fmt.Sprintf("unit %s cannot wait for omen-agent at boot, because omen-agent starts after it (order: %s)", e.Unit, strings.Join(e.Chain, ", "))
}

// FindEarlyUnits returns the units in c that cannot wait for the agent, according to the unit files
// below root.
func FindEarlyUnits(c *config.Config, root string) []EarlyUnit {
	p, _ := makePlan(c, pathExists)
	p.resolveOrdering(root)
	return p.earlyUnits
}

// basicTarget precedes every service with default dependencies, including the managers of user
// services. Units that must run earlier, such as those of cloud-init, do not wait for it.
const basicTarget = "basic.target"

// resolveOrdering fills in p.companions and p.earlyUnits from the unit files below root. Most early
// units can still wait for the unseal unit, which needs no network. An early unit that also starts
// before the unseal unit is removed from p.consumers.
//
// It clears p.holdsBoot if the site has ordered the unseal unit after an ordinary service, such as
// a software TPM. It also does so if the TPM's socket activates a service, which would wait for
// the unseal unit while that waits for its response.
func (p *plan) resolveOrdering(root string) {
	graph := readOrderGraph(root)
	if graph.shortestPath(basicTarget, unitfile.Unseal) != nil || graph.hasSocketUnitFor(p.socket) {
		p.holdsBoot = false
	}
	p.companions = findCompanions(graph, p.consumers)
	p.consumers = slices.DeleteFunc(p.consumers, func(unit string) bool {
		chain := graph.shortestPath(unit, unitfile.Agent)
		if chain != nil {
			p.earlyUnits = append(p.earlyUnits, EarlyUnit{unit, chain})
		}
		return chain != nil && graph.shortestPath(unit, unitfile.Unseal) != nil
	})
}
