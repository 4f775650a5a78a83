// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"fmt"
	"regexp"

	"funlab.casa/omen/internal/system/unitfile"
)

// maxUnitNameLength is the maximum length of a unit name in bytes (systemd's UNIT_NAME_MAX).
const maxUnitNameLength = 255

// serviceNamePattern matches the name of a service or service instance, but not of a template (see
// systemd.unit(5)).
var serviceNamePattern = regexp.MustCompile(`^[A-Za-z0-9:_.\\-]+(@[A-Za-z0-9:_.\\-]+)?\.service$`)

// checkUnitName rejects invalid service names and the names of the agent's own units.
func checkUnitName(name string) error {
	switch {
	case !serviceNamePattern.MatchString(name) || len(name) > maxUnitNameLength:
		return fmt.Errorf("%q is not the name of a service unit", name)
	case name == unitfile.Agent || name == unitfile.Unseal:
		return fmt.Errorf("unit %q belongs to omen-agent", name)
	}
	return nil
}

// deviceNodePattern matches a device path that needs neither quoting nor escaping in a unit file.
var deviceNodePattern = regexp.MustCompile(`^/dev(/[A-Za-z0-9_][A-Za-z0-9_.-]*)+$`)
