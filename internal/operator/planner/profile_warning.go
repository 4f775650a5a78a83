// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/lists"
)

// ProfileWarnings returns one warning for each key that is neither a setting nor a known profile. Such a key
// may be a mistake. It is not an error, because a host can have its own profiles.
func ProfileWarnings(f *fleet.Fleet) (warnings []string) {
	for _, h := range f.Hosts {
		for _, profile := range undefinedProfiles(h) {
			warnings = lists.Union(warnings, profileWarning(profile.Name))
		}
	}
	return warnings
}

func undefinedProfiles(h *fleet.Host) []fleet.Program {
	return lists.Filter(h.Programs, func(p fleet.Program) bool { return !program.IsBuiltIn(p.Name) && !h.HasProfile(p.Name) })
}

func profileWarning(name string) string {
	if hint := fleet.MisplacedKeyHint(name); hint != "" {
		return fmt.Sprintf("%q is read as the name of a profile, and is not a setting: %s", name, hint)
	}
	if builtIn := program.Aliases[name]; builtIn != "" {
		return fmt.Sprintf("%q is not a built-in profile: did you mean %s?", name, builtIn)
	}
	return fmt.Sprintf("%q is neither a setting nor a built-in profile. Unless the host has that profile, correct the key or define [profile.%[1]s]", name)
}

// explainCustomProfiles warns about the undefined profiles that the plan adds to the host.
func (p *hostPlanner) explainCustomProfiles(step *Step, roles *rolePlan) {
	for _, profile := range undefinedProfiles(p.host) {
		isNew := slices.ContainsFunc(roles.added, func(n CertificateNames) bool {
			return n.Certificate == profile.Name && len(n.Names) == len(profile.Names)
		})
		if !isNew {
			continue
		}
		if fleet.MisplacedKeyHint(profile.Name) != "" || !strings.Contains(profile.Names[0], ".") {
			step.announce(aboutSettings, "%s: a certificate for the DNS name %s, which needs a custom profile %q on the host", profile.Name, profile.Names[0], profile.Name)
		}
		p.diff.Warnings = lists.Union(p.diff.Warnings, profileWarning(profile.Name))
	}
}
