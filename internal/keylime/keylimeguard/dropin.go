// SPDX-License-Identifier: Apache-2.0

package keylimeguard

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"funlab.casa/omen/internal/util/safefs"
)

// The names and headers are stored on hosts, where they identify omen-agent's files, so they must not change.
const (
	// DropInName is the file that holds the pins of a unit.
	DropInName = "50-omen-login-key.conf"
	// CommandFileName is the file in the store of Keylime's certificates that holds the pins of a start command.
	CommandFileName = "agent-pins.conf"

	header       = "# \"omen-agent uninstall\" deletes this file. To pin other values, use systemctl edit.\n[Service]\n"
	formerHeader = "# omen-agent deletes this file when login_key is turned off. To pin other values, use systemctl edit.\n[Service]\n"
)

const (
	unitDir = "/etc/systemd/system"
	// runtimeUnitDir takes the pins if unitDir is read-only. omen-agent then writes them after each boot.
	runtimeUnitDir = "/run/systemd/system"

	linePrefix  = "Environment="
	maxFileSize = 4 << 10
)

var errEdited = errors.New("was edited, so omen-agent adds no pins to it")

func dropInPath(root, dir, unit string) string {
	return filepath.Join(root, dir, unit+".d", DropInName)
}

// PinUnit adds variables to the drop-in of a unit, and reports whether systemd must reload its units.
func PinUnit(root, unit string, variables []string) (hasChanged bool, err error) {
	hasChanged, err = addToDropIn(dropInPath(root, unitDir, unit), variables)
	if errors.Is(err, syscall.EROFS) {
		return addToDropIn(dropInPath(root, runtimeUnitDir, unit), variables)
	}
	return hasChanged, err
}

func addToDropIn(file string, variables []string) (hasChanged bool, err error) {
	err = os.Mkdir(filepath.Dir(file), 0o755)
	if err == nil {
		err = os.Chmod(filepath.Dir(file), 0o755) //nolint:gosec // unit files are world-readable, whatever the umask
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return false, err
	}
	return AddPins(file, variables)
}

// AddPins adds variables to a file of pins, and reports whether it has written the file. It never changes a pin.
func AddPins(file string, variables []string) (hasChanged bool, err error) {
	stored, err := ReadPins(file)
	if err != nil {
		return false, err
	}
	all := slices.Clone(stored)
	for _, variable := range variables {
		name, _, _ := strings.Cut(variable, "=")
		if _, isStored := (Agent{Environment: stored}).lookup(name); !isStored {
			all = append(all, variable)
		}
	}
	if len(all) == len(stored) {
		return false, nil
	}
	text := header + linePrefix + strings.Join(all, "\n"+linePrefix) + "\n"
	return true, safefs.WriteFileSynced(file, []byte(text), 0o644)
}

// ReadPins returns the variables in a file of pins, which may be missing. It returns an error if the file has
// content that omen-agent does not write.
func ReadPins(file string) (variables []string, err error) {
	text, err := safefs.ReadFile(file, maxFileSize)
	if err != nil {
		return nil, safefs.IgnoreNotExist(err)
	}
	body, hasHeader := strings.CutPrefix(strings.Replace(string(text), formerHeader, header, 1), header)
	if !hasHeader {
		return nil, &fs.PathError{Op: "read", Path: file, Err: errEdited}
	}
	for line := range strings.Lines(body) {
		variable, isVariable := strings.CutPrefix(strings.TrimSuffix(line, "\n"), linePrefix)
		if !isVariable || !isOwnPin(variable) {
			return nil, &fs.PathError{Op: "read", Path: file, Err: errEdited}
		}
		variables = append(variables, variable)
	}
	return variables, nil
}

// isOwnPin reports whether omen-agent may have written a variable.
func isOwnPin(variable string) bool {
	name, value, _ := strings.Cut(variable, "=")
	switch name {
	case runAsPin.variable():
		return runAsPattern.MatchString(value)
	case dirVariable:
		name = dirPin.variable()
	}
	return slices.ContainsFunc(pins, func(p pin) bool { return p.variable() == name && slices.Contains(p.standard, value) })
}

// UnpinUnits deletes the drop-ins that [PinUnit] has written, and reports whether there were any. A file
// with any other content stays.
func UnpinUnits(root string) (hasRemoved bool, err error) {
	for _, dir := range []string{unitDir, runtimeUnitDir} {
		files, err := filepath.Glob(dropInPath(root, dir, "*"))
		if err != nil {
			return hasRemoved, err
		}
		for _, file := range files {
			if _, err := ReadPins(file); err != nil {
				continue
			}
			if err := os.Remove(file); err != nil {
				return hasRemoved, err
			}
			_ = syscall.Rmdir(filepath.Dir(file)) // fails if the site has drop-ins too
			hasRemoved = true
		}
	}
	return hasRemoved, nil
}
