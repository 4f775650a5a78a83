// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/BurntSushi/toml"

	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// packagedPath matches the directories that only a distribution's packages write to.
var packagedPath = regexp.MustCompile(`^(/usr)?/(s?bin|lib|lib64|libexec|share)/`)

// A PolicyLookup reports whether a runtime policy lists a path. isKnown is false if omen cannot tell, because
// only the tenant can read a policy.
type PolicyLookup func(policy, path string) (isListed, isKnown bool)

// warnAboutHooks warns if a host gets a new command or a new runtime policy, and the command's
// program is neither in a package nor known to be in the policy.
func (p *hostPlanner) warnAboutHooks() {
	commands := lists.Filter(p.host.Settings.Keys(), settings.Key.IsCommand)
	if len(commands) == 0 {
		return
	}
	changes, _ := p.settingsDiff(p.host, p.record.LastReport())
	stored := p.observed.Keylime.Record(p.name).Settings
	changesPolicy := stored == nil || stored.Policy != p.host.Policy
	for _, policy := range p.runtimePolicies() {
		isNewPolicy := policy.Name == p.host.Policy && changesPolicy
		for _, k := range commands {
			name := programOf(p.host.Settings[k])
			if !strings.HasPrefix(name, "/") || packagedPath.MatchString(name) {
				continue
			}
			if !isNewPolicy && changes.Set[k] == "" {
				continue
			}
			p.warnAboutHook(k, name, policy)
		}
	}
}

func (p *hostPlanner) warnAboutHook(k settings.Key, path string, policy RuntimePolicy) {
	var isListed, isKnown bool
	if p.options.ListsPath != nil {
		isListed, isKnown = p.options.ListsPath(policy.Name, path)
	}
	if isListed {
		return
	}
	name := policy.Name
	problem := policy.String() + " does not list. First"
	if !isKnown {
		problem = "fails attestation unless the runtime policy lists it. If you have not done so,"
		if policy.IsManual {
			name = "POLICY"
		}
	}
	p.diff.Warnings = lists.Union(p.diff.Warnings, fmt.Sprintf("%s runs %s, which %s allow a trusted copy in the directory DIR: %s",
		k, path, problem, termsafe.Command("omen", "runtime-policy", "add", name, "--at", filepath.Dir(path), "DIR")))
}

// programOf returns the first item of a TOML array of strings, or "".
func programOf(array string) string {
	var parsed struct{ Command []string }
	if toml.Unmarshal([]byte("command = "+array), &parsed) != nil || len(parsed.Command) == 0 {
		return ""
	}
	return parsed.Command[0]
}
