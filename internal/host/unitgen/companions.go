// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/internal/system/unitfile"
)

// A companion is a unit or template that agent.toml does not name, but that can read the same key
// as a named unit. There are two kinds:
//
//   - A member of an umbrella unit follows that unit's reloads and restarts. For example, Debian's
//     postgresql.service does nothing itself, and instances of postgresql@.service run the
//     clusters. Like the named unit, a member waits for both the unseal unit and the agent.
//   - Another instance of the same program, such as redis-server@cache.service, waits only for the
//     unseal unit. It may not use the certificate at all, so it must not wait for the network.
type companion struct {
	name  string
	after []string // omen-agent's units that must start before the companion
}

// findCompanions returns the companions of the named units. It omits any ordering that would create
// a cycle.
func findCompanions(graph *orderGraph, namedUnits []string) (companions []companion) {
	for _, name := range slices.Sorted(maps.Keys(graph.files.paths)) {
		if checkUnitName(exampleInstance(name)) != nil || slices.Contains(namedUnits, name) || graph.files.canonicalName(name) != name {
			continue
		}
		var after []string
		switch {
		case isUmbrellaMember(graph, name, namedUnits):
			after = []string{unitfile.Unseal, unitfile.Agent}
		case slices.ContainsFunc(namedUnits, func(unit string) bool { return templateFor(graph.files.canonicalName(unit)) == name }):
			after = []string{unitfile.Unseal}
		}
		after = slices.DeleteFunc(after, func(agentUnit string) bool { return startsBefore(graph, name, agentUnit) })
		if len(after) > 0 {
			companions = append(companions, companion{name, after})
		}
	}
	return companions
}

// exampleInstance returns an arbitrary instance name for a template. It returns any other name
// unchanged.
func exampleInstance(name string) string { return strings.Replace(name, "@.", "@any.", 1) }

// templateFor returns the template name for a service, such as "redis@.service" for "redis.service"
// or "redis@cache.service". The template need not exist.
func templateFor(unit string) string {
	program, _, _ := strings.Cut(strings.TrimSuffix(unit, ".service"), "@")
	return program + "@.service"
}

// isUmbrellaMember reports whether the given unit or template is reloaded or restarted together
// with one of the named units.
func isUmbrellaMember(graph *orderGraph, name string, namedUnits []string) bool {
	return slices.ContainsFunc(graph.deps(exampleInstance(name)).partOf, func(umbrella string) bool {
		return slices.Contains(namedUnits, umbrella)
	})
}

// startsBefore reports whether a unit, or any known instance of a template, is ordered before
// another unit.
func startsBefore(graph *orderGraph, name, other string) bool {
	units := []string{exampleInstance(name)}
	for _, unit := range slices.Concat(slices.Collect(maps.Keys(graph.successors)), slices.Collect(maps.Keys(graph.files.paths))) {
		unit = strings.TrimSuffix(unit, ".d") // an instance may exist only as a drop-in directory
		if template, _ := unitfile.Template(unit); template == name {
			units = append(units, unit)
		}
	}
	return slices.ContainsFunc(units, func(unit string) bool { return graph.shortestPath(unit, other) != nil })
}

// dropIn returns the drop-in that orders the companion after the agent's units. The companion needs
// its own drop-in, because Before= in the agent's units cannot name a template.
func (c companion) dropIn() dropIn {
	return dropIn{c.name + ".d/50-omen-agent.conf", dropInHeader + "[Unit]\nAfter=" + strings.Join(c.after, " ") + "\n"}
}
