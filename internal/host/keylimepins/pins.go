// SPDX-License-Identifier: Apache-2.0

// Package keylimepins keeps the user keylime from becoming root through Keylime's configuration, which that
// user owns on many hosts. A Keylime agent starts as root, and obeys five settings before it drops its
// privileges. A pin is a variable in the agent's systemd unit, which overrides such a setting.
//
// Start with [Ensure].
package keylimepins

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/install/keylime"
)

// A pin describes one of the settings.
type pin struct {
	key, variable string
	// standard lists the values that omen-agent may pin, with Keylime's default first. Any other value
	// could come from an intruder.
	standard []string
}

const (
	runAsKey = "run_as"
	dirKey   = "keylime_dir"
)

var pins = []pin{
	{runAsKey, "KEYLIME_AGENT_RUN_AS", []string{"keylime:tss", "keylime:keylime"}},
	{"ima_ml_path", "KEYLIME_AGENT_IMA_ML_PATH", []string{"default", "/sys/kernel/security/ima/ascii_runtime_measurements"}},
	{"measuredboot_ml_path", "KEYLIME_AGENT_MEASUREDBOOT_ML_PATH", []string{"default", "/sys/kernel/security/tpm0/binary_bios_measurements"}},
	{"secure_size", "KEYLIME_AGENT_SECURE_SIZE", []string{"1m"}},
	{dirKey, "KEYLIME_DIR", []string{"/var/lib/keylime"}},
}

// agentUnit holds the facts about one unit of a Keylime agent that starts as root.
type agentUnit struct {
	name        string
	programs    []string
	environment []string         // a variable from an environment file has an empty value
	files       keylime.Settings // from Keylime's configuration files, without the environment
}

// lookup returns the last value that the unit gives to a variable.
func (u agentUnit) lookup(variable string) (value string, isSet bool) {
	for _, entry := range slices.Backward(u.environment) {
		if value, ok := strings.CutPrefix(entry, variable+"="); ok {
			return value, true
		}
	}
	return "", false
}

// pinned returns the value that the unit gives to a setting.
func (u agentUnit) pinned(p pin) (value string, isSet bool) {
	if value, isSet = u.lookup(p.variable); !isSet && p.key == dirKey {
		return u.lookup("KEYLIME_AGENT_KEYLIME_DIR")
	}
	return value, isSet
}

func (u agentUnit) runs(profileName string) bool {
	profile, _ := keylime.Find(profileName)
	return len(u.programs) == 1 && path.Base(u.programs[0]) == profile.Program
}

// missingPins returns the variables that the unit lacks, with the values that are in effect. It returns an
// error if those would not confine the Keylime agent.
func (u agentUnit) missingPins() (variables []string, err error) {
	if !u.runs(keylime.Agent) && !u.runs(keylime.PushAgent) {
		return nil, errors.New("another program starts the Keylime agent, so its settings are unknown")
	}
	if _, isSet := u.lookup("KEYLIME_AGENT_CONFIG"); isSet {
		return nil, errors.New("KEYLIME_AGENT_CONFIG replaces its settings")
	}
	for _, p := range pins {
		configured := u.files.Get(p.key, p.standard[0])
		switch value, isSet := u.pinned(p); {
		case isSet && value == "":
			return nil, fmt.Errorf("%s is empty, or comes from an environment file", p.variable)
		case isSet && p.key == runAsKey && strings.HasPrefix(value, "root:"):
			return nil, fmt.Errorf("%s is %q", p.variable, value)
		case isSet:
		case slices.Contains(p.standard, configured):
			variables = append(variables, p.variable+"="+configured)
		default:
			return nil, fmt.Errorf("%s is %q, which omen-agent does not pin", p.key, configured)
		}
	}
	return variables, nil
}

// overridden describes each setting in the files that has no effect, unless it is Keylime's default.
func (u agentUnit) overridden() (descriptions []string) {
	for _, p := range pins {
		configured := u.files.Get(p.key, p.standard[0])
		value, _ := u.pinned(p)
		if value != "" && !slices.Contains([]string{value, p.standard[0]}, configured) {
			descriptions = append(descriptions, fmt.Sprintf("%s = %q has no effect, because %s pins %q", p.key, configured, u.name, value))
		}
	}
	return descriptions
}

// secureDir returns the directory on which the pull agent mounts a tmpfs as root, unless it finds one there.
func (u agentUnit) secureDir() string {
	dir, _ := u.pinned(pins[slices.IndexFunc(pins, func(p pin) bool { return p.key == dirKey })])
	return path.Join(dir, "secure")
}
