// SPDX-License-Identifier: Apache-2.0

package keylimeguard

import (
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/util/lazyregexp"
)

// A pin describes one of the settings.
type pin struct {
	key string
	// standard lists the values that omen-agent may pin, with Keylime's default first. Any other value
	// could come from an intruder.
	standard []string
}

var (
	runAsPin = pin{"run_as", []string{"keylime:tss", "keylime:keylime"}}
	dirPin   = pin{"keylime_dir", []string{"/var/lib/keylime"}}
	pins     = []pin{
		runAsPin,
		{"ima_ml_path", []string{"default", "/sys/kernel/security/ima/ascii_runtime_measurements"}},
		{"measuredboot_ml_path", []string{"default", "/sys/kernel/security/tpm0/binary_bios_measurements"}},
		{"secure_size", []string{"1m"}},
		dirPin,
	}
)

// dirVariable overrides the variable of dirPin. Earlier builds have pinned it, but it would also override
// the directory that a wrapper script sets.
const dirVariable = "KEYLIME_DIR"

// runAsPattern matches only values that need no quoting in a unit.
var runAsPattern = lazyregexp.New(`^\w[\w.-]*:\w[\w.-]*$`)

func (p pin) variable() string { return "KEYLIME_AGENT_" + strings.ToUpper(p.key) }

func (p pin) valueIn(files keylime.Settings) string { return files.Get(p.key, p.standard[0]) }

// accepts reports whether omen-agent may pin a value from Keylime's files.
func (p pin) accepts(root, value string) bool {
	if slices.Contains(p.standard, value) {
		return true
	}
	return p.key == runAsPin.key && isUnprivileged(root, value)
}

// isUnprivileged reports whether runAs names a user other than root, with that user's own group or tss.
// Another group, such as disk, may be as powerful as root.
func isUnprivileged(root, runAs string) bool {
	if !runAsPattern.MatchString(runAs) {
		return false
	}
	users := account.ForRoot(root)
	wanted, err := users.Find(runAs)
	if err != nil || wanted.UID == 0 || wanted.GID == 0 {
		return false
	}
	name, group, _ := strings.Cut(runAs, ":")
	user, err := users.Find(name)
	return err == nil && (group == "tss" || wanted.GID == user.GID)
}

// lookup returns the last value that the environment gives to a variable.
func (a Agent) lookup(variable string) (value string, isSet bool) {
	for _, entry := range slices.Backward(a.Environment) {
		if value, ok := strings.CutPrefix(entry, variable+"="); ok {
			return value, true
		}
	}
	return "", false
}

// pinned returns the value that the environment gives to a setting.
func (a Agent) pinned(p pin) (value string, isSet bool) {
	if value, isSet = a.lookup(dirVariable); isSet && p.key == dirPin.key {
		return value, true
	}
	return a.lookup(p.variable())
}

// MissingPins returns the variables that the environment lacks, with the values that are in effect. It omits
// each setting whose value omen-agent does not pin, and returns nothing if Keylime's files cannot be read.
func (a Agent) MissingPins() (variables []string) {
	files, err := agentProfile().Load(a.Root)
	if _, isReplaced := a.lookup(configVariable); err != nil || isReplaced {
		return nil
	}
	for _, p := range pins {
		if _, isSet := a.pinned(p); !isSet && p.accepts(a.Root, p.valueIn(files)) {
			variables = append(variables, p.variable()+"="+p.valueIn(files))
		}
	}
	return variables
}

// checkPin returns an error unless the environment is known to give a setting a safe value.
func (a Agent) checkPin(p pin, files keylime.Settings) error {
	switch value, isSet := a.pinned(p); {
	case isSet && value == "":
		return fmt.Errorf("%s is empty, or comes from an environment file", p.variable())
	case isSet && p.key == runAsPin.key && strings.HasPrefix(value, "root:"):
		return fmt.Errorf("%s is %q", p.variable(), value)
	case isSet:
		return nil
	case p.accepts(a.Root, p.valueIn(files)):
		return fmt.Errorf("%s is not set", p.variable())
	}
	return fmt.Errorf("%s is %q, which omen-agent does not pin", p.key, p.valueIn(files))
}

// overridden describes each setting in the files that has no effect, unless it is Keylime's default.
func (a Agent) overridden(files keylime.Settings) (descriptions []string) {
	for _, p := range pins {
		configured := p.valueIn(files)
		value, _ := a.pinned(p)
		if value != "" && !slices.Contains([]string{value, p.standard[0]}, configured) {
			descriptions = append(descriptions, fmt.Sprintf("%s = %q has no effect, because %s pins %q", p.key, configured, a.Name, value))
		}
	}
	return descriptions
}
