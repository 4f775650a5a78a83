// SPDX-License-Identifier: Apache-2.0

package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"path"
	"slices"

	"github.com/coreos/go-systemd/v22/dbus"

	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// findUnit returns the unit of a service, or nil if no candidate unit exists. It returns an error
// if spec.Unit names a unit that is not loaded.
func findUnit(ctx context.Context, spec Spec) (Controller, error) {
	bus, err := connect(ctx)
	if err != nil && spec.Unit == "" && len(spec.Start) > 0 {
		// Fall back to the start command. In a container, the host's systemd may be visible but
		// inaccessible.
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("connect to systemd: %w", err)
	}
	unit, err := chooseUnit(ctx, bus, spec)
	if unit == nil || err != nil {
		bus.Close()
		return nil, err
	}
	return unit, nil
}

// ErrSeveral means that more than one unit of a service is running on this host.
var ErrSeveral = errors.New("two units of the same service are running")

// isUnused reports whether a unit is neither enabled nor running. Packages install such units next
// to services that the operator starts by hand.
func isUnused(properties map[string]any) bool {
	status := unitStatus(properties, "")
	return !status.Enabled && (status.Activity == Stopped || status.Activity == Failed)
}

// chooseUnit selects a unit among the candidates. It prefers a running unit, then the first loaded
// unit, and then a masked unit if spec allows that. It returns ErrSeveral if two units are running,
// unless one is an alias of the other. A masked or invalid unit is an error if the service cannot
// be restarted in any other way. A start command takes precedence over an unused unit.
func chooseUnit(ctx context.Context, bus *dbus.Conn, spec Spec) (chosen *Unit, err error) {
	candidates := spec.Units
	if spec.Unit != "" {
		candidates = []string{spec.Unit}
	}
	var masked *Unit
	var chosenProperties map[string]any
	var unusableErr error
	for _, name := range candidates {
		unit := &Unit{name: name, bus: bus, spec: spec}
		properties, err := unit.properties(ctx)
		if err != nil {
			return nil, err
		}
		active := isActiveState(properties["ActiveState"])
		state := propertyValue[string](properties, "LoadState")
		switch {
		case state != "loaded" && (spec.Unit != "" || (state != "not-found" && len(spec.Start) == 0)):
			reason := unusableUnitError(name, state)
			unusableErr = errors.Join(unusableErr, reason)
			if state == "masked" && spec.Masked {
				masked = unit
			}
		case state != "loaded":
		case spec.Unit == "" && len(spec.Start) > 0 && isUnused(properties):
		case chosen == nil || (active && !isActiveState(chosenProperties["ActiveState"])):
			chosen = unit
			chosenProperties = properties
		case active && properties["Id"] != chosenProperties["Id"]:
			return nil, errhint.Errorf("disable one of them, or set unit in [certificate.service] to the one that should be restarted", "%w: %s and %s", ErrSeveral, chosen.name, name)
		}
	}
	switch {
	case chosen != nil:
		return chosen, chosen.load(account.ForRoot(spec.Root), chosenProperties)
	case masked != nil:
		return masked, masked.load(account.ForRoot(spec.Root), nil)
	}
	return nil, unusableErr
}

func unusableUnitError(name, state string) error {
	if state == "masked" {
		return HeldError{fmt.Errorf("unit %s is masked: %w", name, ErrNotFound)}
	}
	return errhint.Errorf(termsafe.Command("systemctl", "status", name), "unit %s is not loaded (%s): %w", name, state, ErrNotFound)
}

// load stores the unit's programs, environment and user, which do not change while the unit is
// loaded.
func (u *Unit) load(users account.Database, properties map[string]any) (err error) {
	u.programs = slices.DeleteFunc(propertyPaths(properties["ExecStart"]), func(name string) bool { return !path.IsAbs(name) })
	if u.env, err = u.readEnvironment(properties); err != nil {
		return err
	}
	u.dynamic = properties["DynamicUser"] == true
	if u.account, err = unitUser(users, properties); err != nil {
		return fmt.Errorf("unit %s: %w", u.name, err)
	}
	return nil
}

func (u *Unit) readEnvironment(properties map[string]any) ([]string, error) {
	fromFiles, err := envFileVariables(properties["EnvironmentFiles"])
	if err != nil {
		return nil, fmt.Errorf("unit %s: %w", u.name, err)
	}
	return slices.Concat(propertyValue[[]string](properties, "Environment"), fromFiles), nil
}

// unitUser returns the account that a unit runs as, which defaults to root.
func unitUser(users account.Database, properties map[string]any) (account.Account, error) {
	user := cmp.Or(propertyValue[string](properties, "User"), "0")
	if group := propertyValue[string](properties, "Group"); group != "" {
		user += ":" + group
	}
	acct, err := users.Find(user)
	if _, isUnknown := errors.AsType[account.UnknownError](err); isUnknown && properties["DynamicUser"] == true {
		acct = dynamicUser(users, properties)
		err = nil
	}
	for _, name := range propertyValue[[]string](properties, "SupplementaryGroups") {
		// account.Database cannot look up a group by itself, so pair the group with an arbitrary
		// user.
		groupAcct, groupErr := users.Find("0:" + name)
		acct.Groups = append(acct.Groups, groupAcct.GID)
		err = errors.Join(err, groupErr)
	}
	return acct, err
}

// dynamicUser returns the user that systemd has allocated for a DynamicUser= service. For a stopped
// service, which has no such user, it returns root. That prevents the service's files from being
// given to an unrelated user.
func dynamicUser(users account.Database, properties map[string]any) account.Account {
	uid, gid := propertyValue[uint32](properties, "UID"), propertyValue[uint32](properties, "GID")
	if _, ok := properties["UID"]; !ok || uid == math.MaxUint32 || gid == math.MaxUint32 {
		return users.ByUID(0, 0)
	}
	return users.ByUID(int(uid), int(gid))
}

// describeMissingService explains why a service was not found, for an error message.
func describeMissingService(spec Spec) string {
	if processes, err := listeners(spec.Port); err == nil && len(processes) > 0 {
		return fmt.Sprintf("process %d (%s) listens on port %d, but no unit is loaded for it and no command is configured",
			processes[0].pid, processes[0].displayName(), spec.Port)
	}
	return fmt.Sprintf("none of the units %v is loaded and no command is configured", spec.Units)
}
