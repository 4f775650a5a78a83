// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/install/unitfile"
)

// A companion is a unit or template that agent.toml does not name, and that can read the same key
// as a unit that it does name. There are two kinds:
//
//   - A member of an umbrella unit gets that unit's reloads and restarts. Debian's postgresql.service
//     does nothing itself, and instances of postgresql@.service run the clusters. A member waits for
//     the unsealing and for the agent, as the named unit does.
//   - Another instance of the same program, such as redis-server@cache.service, waits only for the
//     unsealing. It may have nothing to do with the certificate, and must not wait for the network.
type companion struct {
	name  string
	after []string // units of the agent
}

// findCompanions returns the companions of the named units. It leaves out each order that would
// close a cycle.
func findCompanions(s *sequence, named []string) (found []companion) {
	for _, name := range slices.Sorted(maps.Keys(s.files.paths)) {
		if checkUnit(instanceOf(name)) != nil || slices.Contains(named, name) || s.files.realName(name) != name {
			continue
		}
		var after []string
		switch {
		case isMember(s, name, named):
			after = []string{unitfile.Unseal, unitfile.Agent}
		case slices.ContainsFunc(named, func(unit string) bool { return templateFor(s.files.realName(unit)) == name }):
			after = []string{unitfile.Unseal}
		}
		after = slices.DeleteFunc(after, func(own string) bool { return startsBefore(s, name, own) })
		if len(after) > 0 {
			found = append(found, companion{name, after})
		}
	}
	return found
}

// instanceOf returns an arbitrary instance of a template, and any other name unchanged.
func instanceOf(name string) string { return strings.Replace(name, "@.", "@any.", 1) }

// templateFor returns the template for further instances of a service, whether or not it exists.
func templateFor(unit string) string {
	program, _, _ := strings.Cut(strings.TrimSuffix(unit, ".service"), "@")
	return program + "@.service"
}

// isMember reports whether a unit or template follows the reloads or restarts of a named unit.
func isMember(s *sequence, name string, named []string) bool {
	return slices.ContainsFunc(s.place(instanceOf(name)).partOf, func(umbrella string) bool {
		return slices.Contains(named, umbrella)
	})
}

// startsBefore reports whether a unit, or any known instance of a template, is ordered before another unit.
func startsBefore(s *sequence, name, other string) bool {
	units := []string{instanceOf(name)}
	for _, unit := range slices.Concat(slices.Collect(maps.Keys(s.after)), slices.Collect(maps.Keys(s.files.paths))) {
		unit = strings.TrimSuffix(unit, ".d") // an instance may have nothing but drop-ins
		if template, _ := unitfile.Template(unit); template == name {
			units = append(units, unit)
		}
	}
	return slices.ContainsFunc(units, func(unit string) bool { return s.way(unit, other) != nil })
}

// dropIn returns the drop-in that orders the companion. Before= in the agent's units cannot name a template.
func (c companion) dropIn() dropIn {
	return dropIn{c.name + ".d/50-omen-agent.conf", head + "[Unit]\nAfter=" + strings.Join(c.after, " ") + "\n"}
}
