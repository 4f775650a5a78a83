// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
)

// A routeIndex finds the hosts that a token's rules can reach. Hosts share most rules that concern other
// hosts, so the index evaluates each rule, and each combination of such rules, only once.
type routeIndex struct {
	routes   []route
	prefixes []string // prefixes that form a route with any final path segment
	byPath   []int    // indexes into routes, sorted by path

	matches map[string][]int    // indexes into routes, keyed by a rule's path
	reaches map[string]*reached // keyed by the paths and capabilities of some rules

	match func(rules openbao.Rules, path string) openbao.Rule // tests count its calls
}

// reached lists the hosts that some rules can reach, in the order of the routes.
type reached struct {
	hosts  []string
	pathTo map[string]string // the first path that reaches each host
}

// A reach summarizes the hosts for whose names a token can get certificates.
type reach struct {
	path       string   // the first path that allows it, or "" if there is no such host
	firstHosts []string // at most maxNamedHosts
	count      int
}

const maxNamedHosts = 4

func newRouteIndex(routes []route, prefixes []string) *routeIndex {
	index := &routeIndex{routes: routes, prefixes: prefixes, matches: map[string][]int{}, reaches: map[string]*reached{}, match: openbao.Rules.Match}
	for i, r := range routes {
		if len(r.hosts) > 0 {
			index.byPath = append(index.byPath, i)
		}
	}
	slices.SortFunc(index.byPath, func(a, b int) int { return strings.Compare(routes[a].path, routes[b].path) })
	return index
}

// reachOf returns the hosts, other than self, for whose names the rules allow getting a certificate.
func (idx *routeIndex) reachOf(rules openbao.Rules, self string) (found reach) {
	// Ignore rules that only allow disabling an entity, as a quarantine does. They cannot assign
	// policies.
	rules = slices.DeleteFunc(slices.Clone(rules), func(r openbao.Rule) bool { return len(r.Allowed) == 1 && r.Allowed["disabled"] != nil })
	all := idx.reachedBy(idx.rulesAboutOthers(rules, self))
	for _, host := range all.hosts[:min(len(all.hosts), maxNamedHosts+1)] { // one of them may be self
		if host != self {
			found.name(host, all.pathTo[host])
		}
	}
	found.count = len(all.hosts)
	if all.pathTo[self] != "" {
		found.count--
	}
	if prefixed := idx.allowedPrefixRoute(rules); prefixed != "" && all.pathTo[allHostsLabel] == "" {
		found.name(allHostsLabel, prefixed)
		found.count++
	}
	return found
}

// rulesAboutOthers returns the rules that match a route to a host other than self. Those that allow no write
// can override the rest, so they count unless there is nothing to override.
func (idx *routeIndex) rulesAboutOthers(rules openbao.Rules, self string) openbao.Rules {
	leadsToOther := func(i int) bool {
		return slices.ContainsFunc(idx.routes[i].hosts, func(host string) bool { return host != self })
	}
	isAboutOthers := func(r openbao.Rule) bool { return slices.ContainsFunc(idx.matching(r), leadsToOther) }
	if !slices.ContainsFunc(rules, func(r openbao.Rule) bool { return r.AllowsWrite() && isAboutOthers(r) }) {
		return nil
	}
	return lists.Filter(rules, isAboutOthers)
}

// matching returns the indexes of the routes that a rule matches. It tries only the routes that begin like
// the rule's path, up to its first wildcard or template.
func (idx *routeIndex) matching(rule openbao.Rule) []int {
	if found, isCached := idx.matches[rule.Path]; isCached {
		return found
	}
	prefix := rule.Path
	if end := strings.IndexAny(prefix, "*+{"); end >= 0 {
		prefix = prefix[:end]
	}
	start, _ := slices.BinarySearchFunc(idx.byPath, prefix, func(i int, prefix string) int { return strings.Compare(idx.routes[i].path, prefix) })
	var found []int
	for _, i := range idx.byPath[start:] {
		if !strings.HasPrefix(idx.routes[i].path, prefix) {
			break
		}
		if idx.match(openbao.Rules{rule}, idx.routes[i].path).Path != "" {
			found = append(found, i)
		}
	}
	idx.matches[rule.Path] = found
	return found
}

func (idx *routeIndex) reachedBy(rules openbao.Rules) *reached {
	var key strings.Builder
	for _, rule := range rules {
		fmt.Fprintf(&key, "%q%q", rule.Path, rule.Capabilities)
	}
	if all, isCached := idx.reaches[key.String()]; isCached {
		return all
	}
	all := &reached{pathTo: map[string]string{}}
	for _, i := range idx.candidates(rules) {
		if r := idx.routes[i]; idx.allowsWrite(rules, r.path) {
			all.add(r)
		}
	}
	idx.reaches[key.String()] = all
	return all
}

// candidates returns the sorted indexes of the routes that the rules allow, unless a more specific rule applies.
func (idx *routeIndex) candidates(rules openbao.Rules) (found []int) {
	for _, rule := range rules {
		if rule.AllowsWrite() {
			found = append(found, idx.matching(rule)...)
		}
	}
	slices.Sort(found)
	return slices.Compact(found)
}

// allowedPrefixRoute joins each of idx.prefixes with the last path segment of each rule. It returns the first
// such path that the rules allow, or "".
func (idx *routeIndex) allowedPrefixRoute(rules openbao.Rules) string {
	var names []string
	for _, rule := range rules {
		if rule.AllowsWrite() {
			names = lists.Union(names, path.Base(rule.Path))
		}
	}
	for _, candidate := range openbao.ConcatPaths(idx.prefixes, names...) {
		if idx.allowsWrite(rules, candidate) {
			return candidate
		}
	}
	return ""
}

func (idx *routeIndex) allowsWrite(rules openbao.Rules, path string) bool {
	best := idx.match(rules, path)
	return best.AllowsWrite()
}

func (all *reached) add(r route) {
	for _, host := range r.hosts {
		if all.pathTo[host] == "" {
			all.pathTo[host] = r.path
			all.hosts = append(all.hosts, host)
		}
	}
}

// name adds a host to r.firstHosts if there is room.
func (r *reach) name(host, path string) {
	if r.path == "" {
		r.path = path
	}
	if len(r.firstHosts) < maxNamedHosts {
		r.firstHosts = append(r.firstHosts, host)
	}
}

// String formats the reach as a list of hosts, shortened if it is long, followed by the path.
func (r reach) String() string {
	if r.count > maxNamedHosts {
		const named = maxNamedHosts - 1
		return fmt.Sprintf("%s and %d other hosts through %s", strings.Join(r.firstHosts[:named], ", "), r.count-named, r.path)
	}
	return strings.Join(r.firstHosts, ", ") + " through " + r.path
}
