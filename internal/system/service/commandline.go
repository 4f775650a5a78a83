// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"fmt"
	"slices"
)

// Arguments returns the arguments of the unit's first ExecStart=, without the program's name.
// Variables in them are not expanded.
func (u *Unit) Arguments(ctx context.Context) ([]string, error) {
	properties, err := u.properties(ctx)
	if err != nil {
		return nil, err
	}
	for _, command := range propertyValue[[][]any](properties, "ExecStart") { // D-Bus type a(sasbttttuii), see org.freedesktop.systemd1(5)
		if len(command) < 2 {
			continue
		}
		if argv, _ := command[1].([]string); len(argv) > 0 {
			return argv[1:], nil
		}
	}
	return nil, fmt.Errorf("unit %s has no ExecStart=", u.name)
}

// PreparesAsRoot reports whether a unit has an ExecStartPre= that runs with full privileges. Such a
// command can copy a key for a service that cannot read the original, as Cockpit's does.
func PreparesAsRoot(ctx context.Context, c Controller) bool {
	properties, err := unitProperties(ctx, c)
	if err != nil {
		return false
	}
	// ExecStartPreEx has the D-Bus type a(sasasttttuii), whose third field holds the flags.
	return slices.ContainsFunc(propertyValue[[][]any](properties, "ExecStartPreEx"), func(command []any) bool {
		if len(command) < 3 {
			return false
		}
		flags, _ := command[2].([]string)
		return slices.Contains(flags, "privileged")
	})
}
