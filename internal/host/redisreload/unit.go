// SPDX-License-Identifier: Apache-2.0

package redisreload

import (
	"context"
	"fmt"
	"os"
	"syscall"

	"funlab.casa/omen/internal/keylime/keylimeguard"
	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/system/service"
)

// ReloadUnit makes the Redis server in the named systemd unit reload its certificate from dir.
//
// It permanently switches this process to the unit's user. That user can modify the Redis
// configuration, and could otherwise trick root into reading a file or writing to a socket.
func ReloadUnit(ctx context.Context, name, dir string) error {
	arguments, user, err := describeUnit(ctx, name)
	if err != nil {
		return err
	}
	if err := dropPrivileges(user); err != nil {
		return fmt.Errorf("change to user %s: %w", user.Name, err)
	}
	settings, err := readSettings(arguments)
	if err != nil {
		return err
	}
	return reload(ctx, settings, dir)
}

// describeUnit returns the command-line arguments of a unit's program, and the user that it runs
// as.
func describeUnit(ctx context.Context, name string) ([]string, account.Account, error) {
	controller, err := keylimeguard.FindService(ctx, service.Spec{Root: "/", Unit: name})
	if err != nil {
		return nil, account.Account{}, err
	}
	defer controller.Close()
	unit, ok := controller.(*service.Unit)
	if !ok || service.HasDynamicUser(controller) {
		return nil, account.Account{}, fmt.Errorf("%s is not a systemd service with a fixed user", name)
	}
	arguments, err := unit.Arguments(ctx)
	return arguments, unit.Account(), err
}

func dropPrivileges(user account.Account) error {
	if user.UID == os.Geteuid() {
		return nil
	}
	if err := syscall.Setgroups(user.Groups); err != nil {
		return err
	}
	if err := syscall.Setgid(user.GID); err != nil {
		return err
	}
	return syscall.Setuid(user.UID)
}
