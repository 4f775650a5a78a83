// SPDX-License-Identifier: Apache-2.0

package config

import (
	"funlab.casa/omen/internal/shared/program"
)

// InstalledServices returns the services of the built-in profiles that have a probe address, and whose
// unit is installed below root. The keys are the names of the profiles.
func InstalledServices(root string) map[string]Service {
	services := map[string]Service{}
	for _, name := range program.BuiltInNames() {
		p, err := parseProgram("", program.BuiltInProfile(name))
		if err != nil { // Keylime's components have no profile file
			continue
		}
		if s := p.resolve(root).Service; s.Probe != "" && s.Unit != "" && hostRoot(root).hasUnit(s.Unit) {
			services[name] = s
		}
	}
	return services
}
