// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"

	"github.com/BurntSushi/toml"

	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// packagedPath matches the directories that only a distribution's packages write to.
var packagedPath = regexp.MustCompile(`^(/usr)?/(s?bin|lib|lib64|libexec|share)/`)

// warnAboutHooks warns if a host gets a new command or a new runtime policy, and the command's
// program is in no package. The plan cannot be sure, because only the tenant can read a policy.
func (p *hostPlanner) warnAboutHooks() {
	commands := lists.Filter(p.host.Settings.Keys(), settings.Key.IsCommand)
	if len(commands) == 0 {
		return
	}
	changes, _ := p.settingsDiff(p.host, p.record.LastReport())
	stored := p.observed.Keylime.Record(p.name).Settings
	changesPolicy := stored == nil || stored.Policy != p.host.Policy
	for _, policy := range p.runtimePolicies() {
		isNewPolicy := policy != "" && policy == p.host.Policy && changesPolicy
		for _, k := range commands {
			name := programOf(p.host.Settings[k])
			if !strings.HasPrefix(name, "/") || packagedPath.MatchString(name) {
				continue
			}
			if !isNewPolicy && changes.Set[k] == "" {
				continue
			}
			p.diff.Warnings = lists.Union(p.diff.Warnings, fmt.Sprintf(
				"%s runs %s, which fails attestation unless the runtime policy lists it. If you have not done so, write the sha256sum of a trusted copy to FILE, and first run on the tenant's host: %s",
				k, name, termsafe.Command("omen", "runtime-policy", "add", cmp.Or(policy, "POLICY"), "FILE")))
		}
	}
}

// programOf returns the first item of a TOML array of strings, or "".
func programOf(array string) string {
	var parsed struct{ Command []string }
	if toml.Unmarshal([]byte("command = "+array), &parsed) != nil || len(parsed.Command) == 0 {
		return ""
	}
	return parsed.Command[0]
}
