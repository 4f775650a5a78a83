// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/coreos/go-systemd/v22/dbus"
	godbus "github.com/godbus/dbus/v5"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// ErrCannotStart means that a service would fail to start again if it were stopped now.
var ErrCannotStart = errors.New("the service would not start again")

// HeldError means that the operator has deliberately configured a unit so that it cannot be
// restarted.
type HeldError struct{ error }

// Unwrap returns the cause.
func (e HeldError) Unwrap() error { return e.error }

// Startable checks the unit's configuration for these requirements:
//
//   - The unit's user can execute its programs.
//   - The unit's sandbox does not hide any of the given paths.
//   - The unit allows manual stops and starts.
//   - If the unit is running, its conditions still hold.
//
// A failure of the last two checks is a [HeldError]. Startable cannot predict whether the units
// that this unit requires will start.
func (u *Unit) Startable(ctx context.Context, paths []string) error {
	properties, err := u.properties(ctx)
	if err != nil {
		return err
	}
	if state := propertyValue[string](properties, "LoadState"); state != "loaded" {
		return unusableUnitError(u.name, state)
	}
	if err := u.checkPrograms(properties); err != nil {
		return errhint.Errorf(`run "`+termsafe.Command("systemctl", "cat", u.name)+`" to check ExecStart=. After changing it, run "systemctl daemon-reload"`, "unit %s: %w: %w", u.name, ErrCannotStart, err)
	}
	credentials := credentialPaths(properties)
	for _, name := range paths {
		if slices.ContainsFunc(credentials, func(source string) bool { return isBelow(name, source) }) {
			continue // systemd reads credentials outside of the sandbox
		}
		if setting := sandboxSettingHiding(properties, name); setting != "" {
			return errhint.Errorf("add BindReadOnlyPaths="+name+" to the unit, or remove it from "+setting, "unit %s: %w: %s hides %s", u.name, ErrCannotStart, setting, name)
		}
	}
	for _, setting := range []string{"RefuseManualStart", "RefuseManualStop"} {
		if properties[setting] == true {
			return HeldError{errhint.Errorf("remove "+setting+"= from the unit", "unit %s: %w: %s is set", u.name, ErrCannotStart, setting)}
		}
	}
	return u.checkConditions(ctx, properties)
}

// checkPrograms checks that the unit's user may execute its programs. It skips a unit with its own
// root directory, because the paths then do not refer to the host.
func (u *Unit) checkPrograms(properties map[string]any) error {
	if alternateRootSetting(properties) != "" {
		return nil
	}
	// Each entry has the path, argv, flags, and the times and result of the last run.
	commands := propertyValue[[][]any](properties, "ExecStartEx")
	if len(commands) == 0 {
		return errors.New("it has no ExecStart=")
	}
	for _, command := range commands {
		program, _ := command[0].(string)
		flags, _ := command[2].([]string)
		acct := u.account
		if slices.Contains(flags, "privileged") || slices.Contains(flags, "no-setuid") {
			acct.UID = 0
		}
		if slices.Contains(flags, "ignore-failure") || !path.IsAbs(program) {
			continue
		}
		if err := checkExecutable("/", acct, program); err != nil {
			return err
		}
	}
	return nil
}

// alternateRootSetting returns the name of the setting that changes the unit's root directory, or
// "" if neither setting is used.
func alternateRootSetting(properties map[string]any) string {
	for _, name := range []string{"RootDirectory", "RootImage"} {
		if propertyValue[string](properties, name) != "" {
			return name
		}
	}
	return ""
}

// sandboxSettingHiding returns the name of the sandbox setting that hides a path from the service, or "" if the
// path is visible. Settings that only make a path read-only do not count. See "Sandboxing" in
// systemd.exec(5).
func sandboxSettingHiding(properties map[string]any, name string) string {
	if isBindMounted(properties, name) {
		return ""
	}
	if rootSetting := alternateRootSetting(properties); rootSetting != "" {
		return rootSetting
	}
	hiddenPaths := map[string][]string{
		"InaccessiblePaths": propertyPaths(properties["InaccessiblePaths"]), "TemporaryFileSystem": propertyPaths(properties["TemporaryFileSystem"]),
	}
	if home := properties["ProtectHome"]; home == "yes" || home == "tmpfs" {
		hiddenPaths["ProtectHome"] = []string{"/home", "/root", "/run/user"}
	}
	if properties["PrivateTmp"] == true {
		hiddenPaths["PrivateTmp"] = []string{"/tmp", "/var/tmp"}
	}
	for _, setting := range slices.Sorted(maps.Keys(hiddenPaths)) {
		if slices.ContainsFunc(hiddenPaths[setting], func(dir string) bool { return isBelow(name, dir) }) {
			return setting
		}
	}
	return ""
}

// isBindMounted reports whether a path is bind-mounted into the unit's sandbox.
func isBindMounted(properties map[string]any, name string) bool {
	for _, setting := range []string{"BindPaths", "BindReadOnlyPaths"} {
		for _, bind := range propertyValue[[][]any](properties, setting) { // each entry has the source, destination, ignore-missing and flags
			if destination, _ := bind[1].(string); destination != "" && isBelow(name, destination) {
				return true
			}
		}
	}
	return false
}

func isBelow(name, dir string) bool {
	dir = path.Clean(dir)
	return name == dir || dir == "/" || strings.HasPrefix(name, dir+"/")
}

// condition is a Condition…= or Assert…= setting of a unit. Its fields match the D-Bus type (sbbs).
type condition struct {
	Name      string
	Triggers  bool // whether the condition has the "|" prefix; one such condition must hold
	Negated   bool
	Parameter string
}

func (c condition) String() string {
	prefix := ""
	if c.Triggers {
		prefix += "|"
	}
	if c.Negated {
		prefix += "!"
	}
	return c.Name + "=" + prefix + c.Parameter
}

// groupConditions parses the Conditions or Asserts property, of D-Bus type a(sbbsi), into groups
// that must all hold. All triggering conditions form one group.
func groupConditions(property [][]any) (groups [][]condition) {
	var triggers []condition
	for _, entry := range property {
		var c condition
		var result int32 // result at the last start; unused
		if err := godbus.Store(entry, &c.Name, &c.Triggers, &c.Negated, &c.Parameter, &result); err != nil {
			continue
		}
		if c.Triggers {
			triggers = append(triggers, c)
		} else {
			groups = append(groups, []condition{c})
		}
	}
	if len(triggers) > 0 {
		groups = append(groups, triggers)
	}
	return groups
}

// checkConditions returns an error for a running unit whose conditions no longer hold, for example
// because of a maintenance flag file.
func (u *Unit) checkConditions(ctx context.Context, properties map[string]any) error {
	if !isActiveState(properties["ActiveState"]) {
		return nil
	}
	var unmet []string
	for _, name := range []string{"Conditions", "Asserts"} {
		for _, group := range groupConditions(propertyValue[[][]any](properties, name)) {
			if u.hasFailingConditions(ctx, name, group) {
				unmet = append(unmet, strings.Trim(fmt.Sprint(group), "[]"))
			}
		}
	}
	if len(unmet) == 0 {
		return nil
	}
	return HeldError{errhint.Errorf("the service keeps running unchanged until these conditions are met again, or are removed from the unit",
		"unit %s: %w: systemd would not start it with %s", u.name, ErrCannotStart, strings.Join(unmet, " "))}
}

// hasFailingConditions reports whether these conditions would prevent systemd from starting a unit. It
// lets systemd evaluate them by starting an empty transient slice, because the result could be
// different inside omen-agent's sandbox.
func (u *Unit) hasFailingConditions(ctx context.Context, name string, conditions []condition) bool {
	slice := newTransientUnit(u.bus, "omenask", ".slice")
	defer slice.discard(ctx)
	result := slice.create(ctx, dbus.PropDescription(fmt.Sprintf("%s of %s, for a renewal", name, u.name)),
		newProperty("DefaultDependencies", false), newProperty(name, conditions))
	if result != "done" {
		return result == "assert"
	}
	ctx, cancel := context.WithTimeout(ctx, busTimeout)
	defer cancel()
	return errors.Is(slice.Alive(ctx), ErrNotRunning)
}
