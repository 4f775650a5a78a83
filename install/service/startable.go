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

// ErrCannotStart means that a service would not come back if it were stopped now.
var ErrCannotStart = errors.New("the service could not start again")

// HeldError is an ErrCannotStart that is intended: an administrator keeps the unit from being
// restarted.
type HeldError struct{ error }

// Unwrap returns the cause.
func (e HeldError) Unwrap() error { return e.error }

// Startable asks systemd whether its user can run the unit's programs, its sandbox shows these
// paths, the unit may be stopped and started, and, where it runs, its conditions still hold: the
// last two are a [HeldError]. Whether units that it requires start, only the start itself can tell.
func (u *Unit) Startable(ctx context.Context, paths []string) error {
	properties, err := u.properties(ctx)
	if err != nil {
		return err
	}
	if state := propertyValue[string](properties, "LoadState"); state != "loaded" {
		return unusableUnitError(u.name, state)
	}
	if err := u.checkPrograms(properties); err != nil {
		return errhint.Errorf(termsafe.Command("systemctl", "cat", u.name)+" shows ExecStart; after a change: systemctl daemon-reload", "unit %s: %w: %w", u.name, ErrCannotStart, err)
	}
	credentials := credentialPaths(properties)
	for _, name := range paths {
		if slices.ContainsFunc(credentials, func(source string) bool { return isBelow(name, source) }) {
			continue // systemd reads it outside of the sandbox
		}
		if setting := hiddenBy(properties, name); setting != "" {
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

// checkPrograms checks that the unit's user may execute its programs. It skips a unit with another
// root directory, whose paths are not ours.
func (u *Unit) checkPrograms(properties map[string]any) error {
	if alternateRootSetting(properties) != "" {
		return nil
	}
	commands := propertyValue[[][]any](properties, "ExecStartEx") // path, arguments, flags, times and results of the last run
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

// alternateRootSetting names the setting by which a unit has another root.
func alternateRootSetting(properties map[string]any) string {
	for _, name := range []string{"RootDirectory", "RootImage"} {
		if propertyValue[string](properties, name) != "" {
			return name
		}
	}
	return ""
}

// hiddenBy names the setting of a sandbox that keeps a path from the service, ""
// for none (systemd.exec(5), "Sandboxing"). What only makes it read-only does not.
func hiddenBy(properties map[string]any, name string) string {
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

// isBindMounted reports that a path is bound into the sandbox.
func isBindMounted(properties map[string]any, name string) bool {
	for _, setting := range []string{"BindPaths", "BindReadOnlyPaths"} {
		for _, bind := range propertyValue[[][]any](properties, setting) { // source, destination, whether it may be missing, flags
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

// condition is a Condition…= or Assert…= of a unit, in systemd's own form: (sbbs).
type condition struct {
	Name      string
	Triggers  bool // "|": of all such, one is enough
	Negated   bool
	Parameter string
}

func (c condition) String() string {
	prefix := map[bool]string{true: "|"}[c.Triggers] + map[bool]string{true: "!"}[c.Negated]
	return c.Name + "=" + prefix + c.Parameter
}

// groupConditions reads Conditions or Asserts, a(sbbsi), as groups of which each must hold.
func groupConditions(property [][]any) (groups [][]condition) {
	var triggers []condition
	for _, entry := range property {
		var c condition
		var result int32 // of the last start
		switch err := godbus.Store(entry, &c.Name, &c.Triggers, &c.Negated, &c.Parameter, &result); {
		case err != nil:
		case c.Triggers:
			triggers = append(triggers, c)
		default:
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
			if u.conditionsFail(ctx, name, group) {
				unmet = append(unmet, strings.Trim(fmt.Sprint(group), "[]"))
			}
		}
	}
	if len(unmet) == 0 {
		return nil
	}
	return HeldError{errhint.Errorf("it keeps running as it is until they hold again, or are removed from the unit",
		"unit %s: %w: systemd would not start it with %s", u.name, ErrCannotStart, strings.Join(unmet, " "))}
}

// conditionsFail reports that systemd would not start a unit for these conditions. It asks by an empty
// slice that has them: our own sandbox would give another answer.
func (u *Unit) conditionsFail(ctx context.Context, name string, conditions []condition) bool {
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
