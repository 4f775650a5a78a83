// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/system/unitfile"
)

// An orderGraph is the start order of a host's units, as derived from their unit files.
type orderGraph struct {
	files      unitFiles
	depsByUnit map[string]*unitDeps
	addedUnits map[string]bool
	successors map[string][]string // maps each unit to the units that start after it
}

// unitDeps holds the dependencies that one unit declares.
type unitDeps struct {
	before, after, wants []string
	partOf               []string // units that this unit is reloaded or restarted with
	noDefaultDeps        bool     // whether DefaultDependencies=no is set
}

// readOrderGraph builds the graph from the unit files below root. It ignores files that it cannot
// read.
func readOrderGraph(root string) *orderGraph {
	g := &orderGraph{files: findUnitFiles(root), depsByUnit: map[string]*unitDeps{}, addedUnits: map[string]bool{}, successors: map[string][]string{}}
	for _, name := range slices.Sorted(maps.Keys(g.files.paths)) { // sorted to make shortestPath deterministic
		if isUnitName(name) {
			g.addUnit(name)
		}
	}
	return g
}

// shortestPath returns the shortest ordering chain that leads from one unit to another, including
// both. It returns nil if from is not ordered before to.
func (g *orderGraph) shortestPath(from, to string) []string {
	from = g.files.canonicalName(from)
	paths := map[string][]string{from: {from}}
	for queue := []string{from}; len(queue) > 0 && paths[to] == nil; queue = queue[1:] {
		g.addUnit(queue[0]) // instances have no unit file, so add them on demand
		for _, next := range g.successors[queue[0]] {
			if paths[next] == nil {
				paths[next] = append(slices.Clone(paths[queue[0]]), next)
				queue = append(queue, next)
			}
		}
	}
	return paths[to]
}

// hasSocketUnitFor reports whether a socket unit listens on path.
func (g *orderGraph) hasSocketUnitFor(path string) bool {
	if path == "" {
		return false
	}
	for name := range g.files.paths {
		if filepath.Ext(name) != ".socket" {
			continue
		}
		for _, setting := range g.files.read(name) {
			if setting.Key == "ListenStream" && filepath.Clean(expandSpecifiers(name, setting.Value)) == filepath.Clean(path) {
				return true
			}
		}
	}
	return false
}

// addUnit adds the ordering edges of a unit to the graph, unless they have already been added.
func (g *orderGraph) addUnit(name string) {
	name = g.files.canonicalName(name)
	if g.addedUnits[name] {
		return
	}
	g.addedUnits[name] = true
	deps := g.deps(name)
	for _, other := range deps.before {
		g.addEdge(name, other)
	}
	for _, other := range deps.after {
		g.addEdge(other, name)
	}
	if filepath.Ext(name) == ".target" && !deps.noDefaultDeps {
		g.addTarget(name, deps)
	}
}

// addTarget orders a target after the units that it wants, as described in systemd.target(5). It
// skips a unit that disables default dependencies or is explicitly ordered after the target.
func (g *orderGraph) addTarget(name string, deps *unitDeps) {
	for _, wanted := range slices.Concat(deps.wants, g.files.filesInDirs(name+".wants", name+".requires")) {
		wanted = filepath.Base(wanted)
		wantedDeps := g.deps(g.files.canonicalName(wanted))
		if !wantedDeps.noDefaultDeps && !slices.Contains(wantedDeps.after, name) && !slices.Contains(deps.before, wanted) {
			g.addEdge(wanted, name)
		}
	}
}

func (g *orderGraph) addEdge(first, second string) {
	first = g.files.canonicalName(first)
	g.successors[first] = append(g.successors[first], g.files.canonicalName(second))
}

// deps returns the dependencies of the named unit. It reads the unit's files on first use and
// caches the result.
func (g *orderGraph) deps(name string) *unitDeps {
	if g.depsByUnit[name] == nil {
		g.depsByUnit[name] = parseUnitDeps(name, g.files.read(name))
	}
	return g.depsByUnit[name]
}

func parseUnitDeps(name string, settings []unitfile.Setting) *unitDeps {
	deps := new(unitDeps)
	for _, setting := range settings {
		if setting.Section != "Unit" {
			continue
		}
		names := strings.Fields(expandSpecifiers(name, setting.Value))
		switch setting.Key {
		case "Before":
			deps.before = append(deps.before, names...)
		case "After":
			deps.after = append(deps.after, names...)
		case "Wants", "Requires", "BindsTo", "Requisite":
			deps.wants = append(deps.wants, names...)
		case "PartOf", "ReloadPropagatedFrom":
			deps.partOf = append(deps.partOf, names...)
		case "DefaultDependencies":
			deps.noDefaultDeps = slices.Contains([]string{"no", "n", "false", "f", "off", "0"}, strings.ToLower(setting.Value))
		}
	}
	if filepath.Ext(name) != ".target" && !deps.noDefaultDeps {
		deps.after = append(deps.after, "sysinit.target")
		if filepath.Ext(name) == ".service" {
			deps.after = append(deps.after, "basic.target")
		}
	}
	return deps
}

// expandSpecifiers expands the systemd specifiers that are derived from the unit's name, such as %i
// and %n, in value. It also expands %t, the runtime directory.
func expandSpecifiers(name, value string) string {
	if !strings.Contains(value, "%") {
		return value
	}
	stem := strings.TrimSuffix(name, filepath.Ext(name))
	prefix, instance, _ := strings.Cut(stem, "@")
	return strings.NewReplacer("%i", instance, "%I", instance, "%p", prefix, "%P", prefix, "%n", name, "%N", stem, "%t", "/run").Replace(value)
}
