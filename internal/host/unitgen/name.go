// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"fmt"
	"regexp"

	"funlab.casa/omen/install/unitfile"
)

// maxUnitNameLength is the longest name of a unit, in bytes (UNIT_NAME_MAX).
const maxUnitNameLength = 255

// serviceNamePattern is what systemd takes for the name of a service, of an instance too; a
// template is none (systemd.unit(5)).
var serviceNamePattern = regexp.MustCompile(`^[A-Za-z0-9:_.\\-]+(@[A-Za-z0-9:_.\\-]+)?\.service$`)

// checkUnitName refuses what is no name of a service, and our own.
func checkUnitName(name string) error {
	switch {
	case !serviceNamePattern.MatchString(name) || len(name) > maxUnitNameLength:
		return fmt.Errorf("%q is not the name of a service unit", name)
	case name == unitfile.Agent || name == unitfile.Unseal:
		return fmt.Errorf("unit %q belongs to omen-agent", name)
	}
	return nil
}

// deviceNodePattern is a device node whose path needs neither quotes nor escapes.
var deviceNodePattern = regexp.MustCompile(`^/dev(/[A-Za-z0-9_][A-Za-z0-9_.-]*)+$`)
