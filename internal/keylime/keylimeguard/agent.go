// SPDX-License-Identifier: Apache-2.0

package keylimeguard

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// PinsHint applies if a Keylime agent's settings are not pinned.
const PinsHint = `see "Pin the Keylime agent's settings" in the manual (reference/keylime.md)`

// configVariable names a file that replaces all of a Keylime agent's other settings.
const configVariable = "KEYLIME_AGENT_CONFIG"

// Agent describes how a unit or a command starts a Keylime agent as root.
type Agent struct {
	Root             string // root directory for all paths
	Name             string // name of the unit or command
	Programs         []string
	Environment      []string // most variables from an environment file have an empty value
	EnvironmentFiles []string // may contain wildcards
}

// agentProfile describes the configuration files, which both Keylime agents share.
func agentProfile() keylime.Profile {
	profile, _ := keylime.Find(keylime.Agent)
	return profile
}

// UsualUnits returns the names that packages give to the units of both Keylime agents.
func UsualUnits() []string {
	push, _ := keylime.Find(keylime.PushAgent)
	return slices.Concat(agentProfile().Units, push.Units)
}

// Runs reports whether the unit or command directly starts the program of the named profile.
func (a Agent) Runs(profileName string) bool {
	profile, _ := keylime.Find(profileName)
	return len(a.Programs) == 1 && path.Base(a.Programs[0]) == profile.Program
}

// IsDirect reports whether no other program starts the Keylime agent. Such a program might drop the pins.
func (a Agent) IsDirect() bool { return a.Runs(keylime.Agent) || a.Runs(keylime.PushAgent) }

// CheckStart returns an error if a user other than root could make the Keylime agent stay root. It requires
// a pin and not just a harmless run_as, because that user could change the setting right after the check.
func (a Agent) CheckStart() error {
	if err := checkPatterns(a.Root, a.EnvironmentFiles); err != nil {
		return errhint.Errorf(PinsHint, "its environment file could make it run as root: %w", err)
	}
	switch file, isSet := a.lookup(configVariable); {
	case path.IsAbs(file):
		return checkPath(a.Root, file)
	case isSet:
		return errhint.Errorf(PinsHint, "it could run as root, because %s is not a plain absolute path, so its settings are unknown", configVariable)
	}
	_, isPinned := a.pinned(runAsPin)
	if isPinned && a.IsDirect() {
		return nil
	}
	writableErr := checkConfig(a.Root, agentProfile().Component)
	if writableErr == nil {
		return nil
	}
	value, file, err := agentProfile().Lookup(a.Root, runAsPin.key)
	switch {
	case err != nil:
		return errhint.Errorf(PinsHint, "it could run as root, because %w, and run_as is unknown: %s", writableErr, termsafe.Line(err.Error()))
	case file != "" && !runAsPin.accepts(a.Root, value):
		return errhint.Errorf(PinsHint, "it could run as root, because %s sets run_as = %.40q, and %w", termsafe.Line(file), value, writableErr)
	case !isPinned:
		return errhint.Errorf(PinsHint, "it could run as root, because run_as is not pinned, and %w", writableErr)
	}
	return nil
}

// WithPins returns a as it will be once its missing pins are written.
func (a Agent) WithPins() Agent {
	a.Environment = slices.Concat(a.Environment, a.MissingPins())
	return a
}

// CheckPins returns an error if another user can change any of the five settings. It also describes the
// settings that a pin overrides.
func (a Agent) CheckPins() (overridden []string, err error) {
	files, err := agentProfile().Load(a.Root)
	if err != nil {
		return nil, err
	}
	overridden = a.overridden(files)
	if _, isReplaced := a.lookup(configVariable); isReplaced {
		return nil, errors.New(configVariable + " replaces its settings")
	}
	// Without the directory, it is unknown who will own the files.
	_, err = os.Stat(filepath.Join(a.Root, keylime.ConfigDir))
	if err == nil && checkConfig(a.Root, agentProfile().Component) == nil {
		return overridden, nil
	}
	if !a.IsDirect() {
		return nil, errors.New("another program starts the Keylime agent, so its settings are unknown")
	}
	for _, p := range pins {
		if err := a.checkPin(p, files); err != nil {
			return overridden, err
		}
	}
	return overridden, nil
}

// SecureDir returns the directory on which the pull agent mounts a tmpfs as root, unless it finds one there.
func (a Agent) SecureDir() (string, error) {
	files, err := agentProfile().Load(a.Root)
	if err != nil {
		return "", fmt.Errorf("read %s: %w", dirPin.key, err)
	}
	dir, _ := a.pinned(dirPin)
	return path.Join(cmp.Or(dir, dirPin.valueIn(files)), "secure"), nil
}
