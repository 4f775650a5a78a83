// SPDX-License-Identifier: Apache-2.0

package config

import (
	"funlab.casa/omen/internal/shared/program"
)

// InstalledServices returns the services of the built-in profiles that have a probe address, and whose
// unit is installed below root. The keys are the names of the profiles. The reload commands are those for
// a service that reads its certificate from dir.
func InstalledServices(root, dir string) map[string]Service {
	services := map[string]Service{}
	for _, name := range program.BuiltInNames() {
		p, err := parseProgram("", program.BuiltInProfile(name))
		if err != nil { // Keylime's components have no profile file
			continue
		}
		c := Certificate{Name: name, Files: Files{Folder: dir}}
		c.applyProfile(p.resolve(root))
		if s := c.Service; s.Probe != "" && s.Unit != "" && hostRoot(root).hasUnit(s.Unit) {
			services[name] = s
		}
	}
	return services
}
