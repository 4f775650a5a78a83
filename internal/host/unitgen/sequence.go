// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/install/unitfile"
)

// orderGraph is in which order the units of a host start, as their files say it.
type orderGraph struct {
	files      unitFiles
	depsByUnit map[string]*unitDeps
	added      map[string]bool
	successors map[string][]string // by unit: what starts after it
}

// unitDeps is what a unit says of its own place.
type unitDeps struct {
	before, after, wants []string
	partOf               []string // units whose reloads or restarts it follows
	noDefaultDeps        bool     // it gets no order that it does not name
}

// readOrderGraph reads the unit files below root. What cannot be read orders nothing.
func readOrderGraph(root string) *orderGraph {
	g := &orderGraph{files: findUnitFiles(root), depsByUnit: map[string]*unitDeps{}, added: map[string]bool{}, successors: map[string][]string{}}
	for _, name := range slices.Sorted(maps.Keys(g.files.paths)) { // sorted, to find the same way each time
		if isUnitName(name) {
			g.addUnit(name)
		}
	}
	return g
}

// shortestPath returns the shortest chain of units from one to another that starts after it, or nil.
func (g *orderGraph) shortestPath(from, to string) []string {
	from = g.files.canonicalName(from)
	paths := map[string][]string{from: {from}}
	for queue := []string{from}; len(queue) > 0 && paths[to] == nil; queue = queue[1:] {
		g.addUnit(queue[0]) // instances have no file of their own
		for _, next := range g.successors[queue[0]] {
			if paths[next] == nil {
				paths[next], queue = append(slices.Clone(paths[queue[0]]), next), append(queue, next)
			}
		}
	}
	return paths[to]
}

// addUnit puts a unit into the order, once.
func (g *orderGraph) addUnit(name string) {
	name = g.files.canonicalName(name)
	if g.added[name] {
		return
	}
	g.added[name] = true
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

// addTarget has a target come after what it wants, unless one of them says otherwise
// (systemd.target(5)).
func (g *orderGraph) addTarget(name string, deps *unitDeps) {
	for _, wanted := range slices.Concat(deps.wants, g.files.filesInDirs(name+".wants", name+".requires")) {
		wanted = filepath.Base(wanted)
		if wantedDeps := g.deps(g.files.canonicalName(wanted)); !wantedDeps.noDefaultDeps && !slices.Contains(wantedDeps.after, name) && !slices.Contains(deps.before, wanted) {
			g.addEdge(wanted, name)
		}
	}
}

func (g *orderGraph) addEdge(first, second string) {
	first = g.files.canonicalName(first)
	g.successors[first] = append(g.successors[first], g.files.canonicalName(second))
}

// deps reads what a unit says of itself, once.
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
		switch names := strings.Fields(expandSpecifiers(name, setting.Value)); setting.Key {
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

// expandSpecifiers is a value without the specifiers that names of units are made with.
func expandSpecifiers(name, value string) string {
	if !strings.Contains(value, "%") {
		return value
	}
	stem := strings.TrimSuffix(name, filepath.Ext(name))
	prefix, instance, _ := strings.Cut(stem, "@")
	return strings.NewReplacer("%i", instance, "%I", instance, "%p", prefix, "%P", prefix, "%n", name, "%N", stem).Replace(value)
}
