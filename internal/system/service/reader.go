// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/system/account"
)

// A Reader describes how a unit accesses the files in a directory.
type Reader struct {
	User    account.Account
	Dynamic bool // whether systemd allocates the user at each start
	// BySystemd is true if systemd itself reads a file in the directory, for LoadCredential= or
	// EnvironmentFile=.
	BySystemd  bool
	Privileged bool // whether a command of the unit can read files regardless of their mode

	profile string // name of the AppArmor profile, if any
}

// firstDynamicUID is the first UID and GID that systemd allocates for DynamicUser=.
const firstDynamicUID = 61184

// FindReader returns how a unit accesses the files in dir. It returns [ErrNotFound] if the unit is
// not loaded, or if systemd is not running.
func FindReader(ctx context.Context, root, unit, dir string) (Reader, error) {
	c, err := Find(ctx, Spec{Root: root, Unit: unit})
	if err != nil {
		return Reader{}, err
	}
	defer c.Close()
	properties, err := unitProperties(ctx, c)
	if err != nil {
		return Reader{}, err
	}
	r := Reader{User: c.Account(), Dynamic: HasDynamicUser(c), Privileged: isPrivileged(properties), profile: Profile(ctx, c)}
	if r.Dynamic && r.User.UID == 0 { // the unit is not running, so it has no user yet
		r.User = account.Account{Name: "dynamic", UID: firstDynamicUID, GID: firstDynamicUID, Groups: r.User.Groups}
	}
	sources := append(credentialPaths(properties), propertyPaths(properties["EnvironmentFiles"])...)
	r.BySystemd = slices.ContainsFunc(sources, func(source string) bool {
		return strings.HasPrefix(strings.TrimPrefix(source, "/var")+"/", dir+"/") // /var/run is a symlink to /run
	})
	return r, nil
}

// isPrivileged reports whether a unit starts a command as root despite User=, or has a capability
// that overrides file permissions.
func isPrivileged(properties map[string]any) bool {
	const overrides = 1<<unix.CAP_DAC_OVERRIDE | 1<<unix.CAP_DAC_READ_SEARCH
	if propertyValue[uint64](properties, "AmbientCapabilities")&overrides != 0 || propertyValue[bool](properties, "PermissionsStartOnly") {
		return true
	}
	for _, setting := range []string{"ExecStartPreEx", "ExecStartEx", "ExecStartPostEx"} {
		for _, command := range propertyValue[[][]any](properties, setting) { // each entry has the path, argv, flags and last result
			if len(command) < 3 {
				continue
			}
			flags, _ := command[2].([]string)
			if slices.Contains(flags, "privileged") || slices.Contains(flags, "no-setuid") { // flags of the command prefixes "+" and "!"
				return true
			}
		}
	}
	return false
}

// CheckOpen returns an error unless the unit's user can open a file below root, and the unit's
// AppArmor profile allows that.
func (r Reader) CheckOpen(root, name string) error {
	if err := openAs(root, r.User, "", name, readFlags, func(*os.File) error { return nil }); err != nil {
		return err
	}
	return CheckProfile(root, r.User, r.profile, name)
}
