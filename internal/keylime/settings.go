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

// maxConfigSize is the maximum size of a configuration file, in bytes.
const maxConfigSize = 1 << 20

// Settings holds a component's effective configuration, as its own parser would read it.
type Settings map[string]string

// Load reads a component's main configuration file and drop-ins. Later files override earlier
// files, and missing files are ignored.
func (p Profile) Load(root string) (Settings, error) { return p.LoadWith(root, nil) }

// LoadWith is like Load, but also applies environment variables ("NAME=value"), which override the
// files. An empty value means that the value is unknown, and does not override anything. For the
// servers and the tenant, an existing file in KEYLIME_COMPONENT_CONFIG replaces all other files.
func (p Profile) LoadWith(root string, environment []string) (Settings, error) {
	for _, variable := range environment {
		file, ok := strings.CutPrefix(variable, p.envVar("")+"CONFIG=")
		if !ok || p.TOML {
			continue
		}
		if filepath.IsAbs(file) {
			file = filepath.Join(root, file)
		}
		if info, err := os.Stat(file); err == nil && info.Mode().IsRegular() {
			settings, _, err := p.load([]string{file}, environment)
			return settings, err
		}
	}
	files, err := p.configFiles(root)
	if err != nil {
		return nil, err
	}
	settings, _, err := p.load(files, environment)
	return settings, err
}

// Lookup returns the value of key in a component's files, and the last file that sets it. The file is "" if
// the key is not set.
func (p Profile) Lookup(root, key string) (value, file string, err error) {
	files, err := p.configFiles(root)
	if err != nil {
		return "", "", err
	}
	settings, sources, err := p.load(files, nil)
	return settings.Get(key, ""), sources[key], err
}

// LoadPlanned is like LoadWith, but returns the settings as they will be after the managed drop-in
// is replaced by planned.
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

// loadWithoutDropIn returns the settings made by Keylime's packages and by the operator, ignoring
// the managed drop-in.
func (p Profile) loadWithoutDropIn(root string, environment []string) (Settings, settingSources, error) {
	files, err := p.configFiles(root)
	if err != nil {
		return nil, nil, err
	}
	dropInPath := DropIn{Profile: p}.path(root)
	return p.load(slices.DeleteFunc(files, func(path string) bool { return path == dropInPath }), environment)
}

// settingSources maps each key to the file or the environment variable that sets it last.
type settingSources map[string]string

const envSourcePrefix = "environment variable "

func (p Profile) load(files, environment []string) (Settings, settingSources, error) {
	effective := Settings{}
	sourceByKey := settingSources{}
	for _, path := range files {
		// Keylime's user owns the directory and could create a FIFO there, so use a read that
		// cannot block.
		data, err := safefs.ReadFile(path, maxConfigSize)
		if safefs.IgnoreNotExist(err) != nil {
			return nil, nil, err
		}
		parsed, err := p.parse(string(data))
		if err != nil && p.TOML { // a syntax error is fatal in TOML, but not in INI
			return nil, nil, errhint.Errorf("correct the file, because the Keylime agent cannot start with it", "%s: %w", path, err)
		}
		for key, value := range parsed[p.Component] {
			effective[key] = fmt.Sprint(value)
			sourceByKey[key] = path
		}
	}
	for _, variable := range environment {
		name, value, _ := strings.Cut(variable, "=")
		key, ok := strings.CutPrefix(name, p.envVar(""))
		if !ok {
			continue
		}
		key = strings.ToLower(key)
		sourceByKey[key] = envSourcePrefix + name
		if value != "" {
			effective[key] = value
			continue
		}
		// The file's value remains the best guess. Keylime does not read it, so its comment is harmless.
		if fileValue, isSet := effective[key]; isSet && slices.Contains(p.listenKeys(), key) {
			effective[key] = withoutComment(fileValue)
		}
	}
	return effective, sourceByKey, nil
}

// listenKeys returns the keys of the address and the ports that a service listens on.
func (p Profile) listenKeys() []string { return slices.Compact([]string{"ip", "port", p.PortKey}) }

// commentPrefixes are the characters that start a comment in an INI file, but only at the start of a line.
const commentPrefixes = "#;"

// withoutComment removes a trailing comment from an address or a port.
func withoutComment(value string) string {
	if i := strings.IndexAny(value, commentPrefixes); i >= 0 {
		return strings.TrimSpace(value[:i])
	}
	return value
}

// hasUnknownValue reports whether a variable sets key, and the environment withholds its value.
func (p Profile) hasUnknownValue(key string, environment []string) bool {
	for _, variable := range slices.Backward(environment) {
		if name, value, _ := strings.Cut(variable, "="); name == p.envVar(key) {
			return value == ""
		}
	}
	return false
}

// overridesDropIn reports whether a key is set in the environment, or in a file that is read after
// the drop-in.
func (s settingSources) overridesDropIn(key, dropIn string) bool {
	source := s[key]
	return strings.HasPrefix(source, envSourcePrefix) || (filepath.Dir(source) == filepath.Dir(dropIn) && source > dropIn)
}

// configFiles returns the files that the component reads, in the order in which it reads them. If a
// drop-in directory cannot be listed, it returns an error together with all other files.
func (p Profile) configFiles(root string) ([]string, error) {
	vendor := filepath.Join(root, VendorDir, mainFileName(p.Component))
	local := filepath.Join(root, ConfigDir, mainFileName(p.Component))
	vendorDropIns, vendorErr := listDropIns(vendor + ".d")
	localDropIns, localErr := listDropIns(local + ".d")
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

// listDropIns returns the regular files in a directory, sorted by name. Like Keylime, it includes
// hidden files.
func listDropIns(dir string) (files []string, err error) {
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

// Get returns the value of key without surrounding quotes, which Keylime also strips. It returns
// fallback if the key is not set.
func (s Settings) Get(key, fallback string) string {
	value, ok := s[key]
	if !ok {
		return fallback
	}
	return strings.Trim(value, `"'`)
}

// Endpoint returns the address and port that the service listens on.
func (p Profile) Endpoint(s Settings) (ip string, port int, err error) {
	text := s.Get(p.PortKey, strconv.Itoa(p.Port))
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil || n == 0 {
		return "", 0, fmt.Errorf("%s.conf: %s = %q is not a port", p.Component, p.PortKey, text)
	}
	return s.Get("ip", ""), int(n), nil
}

// ErrNoMainFile means that Keylime would ignore every drop-in of a component.
var ErrNoMainFile = errors.New("main configuration file is missing, so its drop-ins would be ignored")

// CheckMainFile returns [ErrNoMainFile] if the component requires a main configuration file and
// that file is missing.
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
	hint := fmt.Sprintf(`Keylime needs %s in %s or %s. For a new installation, see "Install Keylime" in the manual (install.md)`, name, ConfigDir, VendorDir)
	return errhint.Errorf(hint, "%s: %w", name, ErrNoMainFile)
}
