// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"fmt"
	"regexp"

	"funlab.casa/omen/install/unitfile"
)

// maxName is the longest name of a unit, in bytes (UNIT_NAME_MAX).
const maxName = 255

// serviceName is what systemd takes for the name of a service, of an instance too; a
// template is none (systemd.unit(5)).
var serviceName = regexp.MustCompile(`^[A-Za-z0-9:_.\\-]+(@[A-Za-z0-9:_.\\-]+)?\.service$`)

// checkUnit refuses what is no name of a service, and our own.
func checkUnit(name string) error {
	switch {
	case !serviceName.MatchString(name) || len(name) > maxName:
		return fmt.Errorf("%q is not the name of a service unit", name)
	case name == unitfile.Agent || name == unitfile.Unseal:
		return fmt.Errorf("unit %q belongs to omen-agent", name)
	}
	return nil
}

// node is a device node whose path needs neither quotes nor escapes.
var node = regexp.MustCompile(`^/dev(/[A-Za-z0-9_][A-Za-z0-9_.-]*)+$`)
