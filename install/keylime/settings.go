// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// maxConfig bounds one configuration file, in bytes.
const maxConfig = 1 << 20

// Settings are the values that a component's own parser would see.
type Settings map[string]string

// Load reads a component's main file and drop-ins, last one wins; missing ones are no error.
func (p Profile) Load(root string) (Settings, error) { return p.LoadWith(root, nil) }

// LoadWith is Load for a component with an environment ("NAME=value"), which counts more than
// files. A name without a value has an unknown value.
func (p Profile) LoadWith(root string, environment []string) (Settings, error) {
	files, err := p.files(root)
	if err != nil {
		return nil, err
	}
	settings, _, err := p.load(files, environment)
	return settings, err
}

// LoadPlanned is LoadWith as it will be once the drop-in has the planned settings.
func (p Profile) LoadPlanned(root string, environment []string, planned []Setting) (Settings, error) {
	settings, _, err := p.loadWithoutDropIn(root, environment)
	if err != nil {
		return nil, err
	}
	for _, setting := range planned {
		settings[setting.Key] = setting.Value
	}
	return settings, nil
}

// loadWithoutDropIn returns the settings of Keylime's packages and the administrator.
func (p Profile) loadWithoutDropIn(root string, environment []string) (Settings, sources, error) {
	files, err := p.files(root)
	if err != nil {
		return nil, nil, err
	}
	own := DropIn{Profile: p}.ownPath(root)
	return p.load(slices.DeleteFunc(files, func(path string) bool { return path == own }), environment)
}

// sources maps each key to the file or the environment variable that sets it last.
type sources map[string]string

const variablePrefix = "environment variable "

func (p Profile) load(files, environment []string) (Settings, sources, error) {
	effective, from := Settings{}, sources{}
	for _, path := range files {
		text, err := safefs.ReadFile(path, maxConfig) // the folder is Keylime's: a pipe there must not block us
		if safefs.IgnoreAbsent(err) != nil {
			return nil, nil, err
		}
		parsed, err := p.parse(string(text))
		if err != nil && p.TOML { // Python skips what it does not understand
			return nil, nil, errhint.Errorf("correct the file: the agent itself would not start with it", "%s: %w", path, err)
		}
		for key, value := range parsed[p.Component] {
			effective[key], from[key] = fmt.Sprint(value), path
		}
	}
	for _, variable := range environment {
		name, value, _ := strings.Cut(variable, "=")
		key, ours := strings.CutPrefix(name, p.variable(""))
		if !ours {
			continue
		}
		from[strings.ToLower(key)] = variablePrefix + name
		if value != "" {
			effective[strings.ToLower(key)] = value
		}
	}
	return effective, from, nil
}

// beatsDropIn reports whether a key is set in the environment, or in a file that is read after the drop-in.
func (s sources) beatsDropIn(key, dropIn string) bool {
	source := s[key]
	return strings.HasPrefix(source, variablePrefix) || filepath.Dir(source) == filepath.Dir(dropIn) && source > dropIn
}

// files lists the files that the component reads, in its order. The error names the drop-in
// directories that could not be listed; the list is complete except for their files.
func (p Profile) files(root string) ([]string, error) {
	vendor := filepath.Join(root, VendorDir, mainName(p.Component))
	local := filepath.Join(root, ConfigDir, mainName(p.Component))
	vendorDropIns, vendorErr := dropIns(vendor + ".d")
	localDropIns, localErr := dropIns(local + ".d")
	err := errors.Join(vendorErr, localErr)
	if p.TOML {
		return slices.Concat([]string{vendor}, vendorDropIns, []string{local}, localDropIns), err
	}
	main := vendor
	if exists(local) {
		main = local
	}
	return slices.Concat([]string{main}, vendorDropIns, localDropIns), err
}

// dropIns lists every regular file of a directory, sorted, hidden ones too, as Keylime does.
func dropIns(dir string) (files []string, err error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil, nil
	}
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
			files = append(files, path)
		}
	}
	return files, err
}

// Get returns a value without the quotes that Keylime takes off, or other.
func (s Settings) Get(key, other string) string {
	value, set := s[key]
	if !set {
		return other
	}
	return strings.Trim(value, `"'`)
}

// Endpoint returns the address and port that the service listens on.
func (p Profile) Endpoint(s Settings) (ip string, port int, err error) {
	text := s.Get(p.PortKey, strconv.Itoa(p.Port))
	number, err := strconv.ParseUint(text, 10, 16)
	if err != nil || number == 0 {
		return "", 0, fmt.Errorf("%s.conf: %s = %q is not a port", p.Component, p.PortKey, text)
	}
	return s.Get("ip", ""), int(number), nil
}

// ErrNoMainFile means that Keylime would ignore every drop-in of a component.
var ErrNoMainFile = errors.New("main configuration file is missing, so its drop-ins would be ignored")

// CheckMainFile returns ErrNoMainFile where the component needs one and has none.
func (p Profile) CheckMainFile(root string) error {
	if p.TOML {
		return nil
	}
	name := p.Component + ".conf"
	for _, dir := range []string{ConfigDir, VendorDir} {
		if info, err := os.Stat(filepath.Join(root, dir, name)); err == nil && info.Mode().IsRegular() {
			return nil
		}
	}
	// Without --component it replaces the main files of all other components by defaults.
	hint := fmt.Sprintf("keylime_upgrade_config --defaults --component %s makes %s/%s (or the distribution's %s/%s)", p.Component, ConfigDir, name, VendorDir, name)
	return errhint.Errorf(hint, "%s: %w", name, ErrNoMainFile)
}
