// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"

	"github.com/BurntSushi/toml"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// packagedPath matches the directories that only a distribution's packages write to.
var packagedPath = regexp.MustCompile(`^(/usr)?/(s?bin|lib|lib64|libexec|share)/`)

// warnAboutHooks warns if a host gets a new command or a new runtime policy, and the command's
// program is in no package. The plan cannot be sure, because only the tenant can read a policy.
func (c *comparison) warnAboutHooks(d *HostDiff, h *fleet.Host, r *report.Report) {
	commands := lists.Filter(h.Settings.Keys(), settings.Key.IsCommand)
	if len(commands) == 0 {
		return
	}
	changes, _ := c.settingsDiff(h, r)
	stored := c.observed.Keylime.Record(cmp.Or(d.PreviousName, h.Name)).Settings
	for _, policy := range c.runtimePolicies(d, h) {
		isNewPolicy := policy != "" && policy == h.Policy && (stored == nil || stored.Policy != policy)
		for _, k := range commands {
			name := programOf(h.Settings[k])
			if !strings.HasPrefix(name, "/") || packagedPath.MatchString(name) || !isNewPolicy && changes.Set[k] == "" {
				continue
			}
			c.diff.Warnings = lists.Union(c.diff.Warnings, fmt.Sprintf(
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
