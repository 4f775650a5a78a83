// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

var (
	// ErrOverridden means that another file or an environment variable overrides a setting of the
	// drop-in.
	ErrOverridden = errors.New("setting is overridden")
	// ErrMalformed means that a file or a variable has a syntax error that prevents the component from starting.
	ErrMalformed = errors.New("a syntax error prevents Keylime from starting")
	// ErrIgnored means that Keylime silently ignores a file or a part of it.
	ErrIgnored = errors.New("not read by Keylime")
	// ErrStray means that Keylime reads a file whose name suggests that it is hidden or a backup.
	ErrStray = errors.New("looks like a hidden or backup file, but Keylime reads it")
)

// Finding is a problem in a component's configuration.
type Finding struct {
	Path  string // path of the file, or name of the environment variable
	Key   string // affected setting; "" if the problem is not about one setting
	Err   error  // description that includes the path, the key and a hint
	Stops bool   // whether the problem keeps the drop-in from taking effect
}

func newFinding(blocking bool, hint, path, key string, cause error) Finding {
	location := path
	if key != "" {
		location += ": " + key
	}
	return Finding{Path: path, Key: key, Stops: blocking, Err: errhint.Errorf(hint, "%s: %w", location, cause)}
}

// BlockingError joins the errors of all findings that have Stops set. It returns nil if there are
// no such findings.
func BlockingError(findings []Finding) error {
	var errs []error
	for _, f := range findings {
		if f.Stops {
			errs = append(errs, f.Err)
		}
	}
	return errors.Join(errs...)
}

// Examine searches the component's configuration files and environment ("NAME=value") for anything
// that would override the drop-in or prevent the component from reading it. It also reports other
// problems in these files, as findings without Stops.
func (d DropIn) Examine(root string, environment []string) []Finding {
	var findings []Finding
	if err := d.Profile.CheckMainFile(root); err != nil {
		findings = append(findings, Finding{Path: filepath.Join(root, ConfigDir, mainFileName(d.Profile.Component)), Err: err, Stops: true})
	}
	findings = append(findings, d.findInaccessibleDirs(root)...)
	files, err := d.Profile.configFiles(root)
	if err != nil {
		findings = append(findings, newFinding(false, "make the directory readable", filepath.Join(root, ConfigDir), "", err))
	}
	for _, path := range files {
		if path != d.path(root) {
			findings = append(findings, d.examineFile(root, path)...)
		}
	}
	obsolete := filepath.Join(root, ConfigDir, "keylime-agent.conf")
	if d.Profile.TOML && exists(obsolete) {
		findings = append(findings, newFinding(false, "move its settings to agent.conf", obsolete, "", ErrIgnored))
	}
	return slices.Concat(findings, d.findCommentedAddresses(root, environment), d.examineEnvironment(environment))
}

// findCommentedAddresses returns a finding for each address or port with a trailing comment. Python reads
// the comment as part of the value, so the server would not start again. Other keys are not checked,
// because a password may contain "#", and Keylime ignores obsolete keys.
func (d DropIn) findCommentedAddresses(root string, environment []string) (findings []Finding) {
	if d.Profile.TOML || d.Profile.Service == "" {
		return nil
	}
	settings, sources, err := d.Profile.loadWithoutDropIn(root, environment)
	if err != nil {
		return nil // Examine reports the file or directory that cannot be read
	}
	for _, key := range d.Profile.listenKeys() {
		isReplaced := slices.ContainsFunc(d.Settings, func(s Setting) bool { return s.Key == key })
		if !isReplaced && strings.ContainsAny(settings[key], commentPrefixes) {
			const hint = "move the comment to its own line, because Keylime reads it as part of the value"
			findings = append(findings, newFinding(true, hint, sources[key], key, ErrMalformed))
		}
	}
	return findings
}

func (d DropIn) path(root string) string {
	return filepath.Join(root, ConfigDir, dropInDirName(d.Profile.Component), DropInFile)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// findInaccessibleDirs returns a finding for ConfigDir and for conf.d if the component's user
// cannot access them.
func (d DropIn) findInaccessibleDirs(root string) []Finding {
	var findings []Finding
	for path, want := range map[string]uint32{filepath.Join(root, ConfigDir): 1, filepath.Dir(d.path(root)): 5} {
		if info, err := os.Stat(path); err == nil && info.IsDir() && !d.canAccess(info, want) {
			findings = append(findings, newFinding(true, "the service's user must be able to list and enter the directory", path, "", ErrIgnored))
		}
	}
	return findings
}

// unreadableFileHint returns the hint for a file that the component's user cannot read. The hint
// deliberately suggests no command. The component's user may own the directory, and could use a
// symlink to redirect root's command to any other file.
func unreadableFileHint(path string) string {
	if target, err := os.Readlink(path); err == nil {
		return "remove it, because it is a symlink to " + target
	}
	return "the service's user must be able to read the file, for example through its group. Until then, Keylime ignores it"
}

// examineFile checks a configuration file other than the managed drop-in.
func (d DropIn) examineFile(root, path string) []Finding {
	info, err := os.Stat(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil // CheckMainFile reports a missing main configuration file
	}
	var findings []Finding
	isMain := filepath.Base(path) == mainFileName(d.Profile.Component)
	if err == nil && !d.canAccess(info, 4) {
		// A component that cannot read its main configuration file also ignores all drop-ins.
		findings = append(findings, newFinding(isMain, unreadableFileHint(path), path, "", ErrIgnored))
	}
	if name := filepath.Base(path); !isMain && (name[0] == '.' || !strings.HasSuffix(name, ".conf")) {
		findings = append(findings, newFinding(false, "move the file out of the directory, because Keylime reads every file there", path, "", ErrStray))
	}
	data, err := safefs.ReadFile(path, maxConfigSize)
	if err != nil {
		return append(findings, newFinding(true, "make the file readable", path, "", err))
	}
	parsed, err := d.Profile.parse(string(data))
	if err != nil {
		return append(findings, newFinding(true, "correct the file, because Keylime cannot start with it", path, "", errors.Join(ErrMalformed, err)))
	}
	for section := range parsed {
		if component := d.Profile.Component; section != component && strings.EqualFold(strings.TrimSpace(section), component) {
			misspelled := fmt.Errorf("section [%s] is not [%s]", section, component)
			findings = append(findings, newFinding(false, "rename the section to ["+component+"]", path, "", errors.Join(ErrIgnored, misspelled)))
		}
	}
	return append(findings, d.findOverrides(root, path, parsed[d.Profile.Component])...)
}

// findOverrides returns a finding if Keylime reads a file after the drop-in, and that file gives
// any of the drop-in's keys a different value. The finding's Key is the first such key.
func (d DropIn) findOverrides(root, path string, values map[string]any) []Finding {
	if filepath.Dir(path) != filepath.Dir(d.path(root)) || filepath.Base(path) < DropInFile {
		return nil
	}
	var keys, wanted []string
	for _, setting := range d.Settings {
		if value, ok := values[setting.Key]; ok && !setting.hasValue(fmt.Sprint(value)) {
			keys = append(keys, setting.Key)
			wanted = append(wanted, setting.Key+" = "+setting.Value)
		}
	}
	if len(keys) == 0 {
		return nil
	}
	hint := "remove the setting from that file, or rename the file so that it sorts before " + DropInFile +
		". If a tool such as Ansible manages the file, make it write " + strings.Join(wanted, ", ")
	finding := newFinding(true, hint, path, strings.Join(keys, ", "), ErrOverridden)
	finding.Key = keys[0]
	return []Finding{finding}
}

// hasValue reports whether Keylime reads text as the setting's value. Keylime strips double quotes
// around a value, and accepts both kinds of quotes in a list.
func (s Setting) hasValue(text string) bool {
	return strings.ReplaceAll(strings.Trim(text, `"`), `"`, "'") == s.Value
}

func (d DropIn) examineEnvironment(environment []string) []Finding {
	keyByVariable := map[string]string{d.Profile.envVar("config"): "CONFIG"}
	for _, setting := range d.Settings {
		keyByVariable[d.Profile.envVar(setting.Key)] = setting.Key
	}
	var findings []Finding
	for _, variable := range environment {
		name, _, _ := strings.Cut(variable, "=")
		if key := keyByVariable[name]; key != "" {
			findings = append(findings, newFinding(true, "remove the variable from the unit (Environment=, EnvironmentFile=), from the service's container, or from the script that starts the service",
				"environment variable "+name, "", ErrOverridden))
		}
	}
	return findings
}

// modeAllows reports whether a file's mode and owner grant the component's user the permissions in
// want (4 to read, 1 to traverse). A component that starts as root reads its configuration as root.
func (d DropIn) modeAllows(mode uint32, uid, gid int, want uint32) bool {
	switch {
	case d.UID == 0 || d.Profile.RunsAs:
		return true
	case uid == d.UID:
		return mode>>6&want == want
	case gid == d.GID || slices.Contains(d.Groups, gid):
		return mode>>3&want == want
	}
	return mode&want == want
}

func (d DropIn) canAccess(info os.FileInfo, want uint32) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return !ok || d.modeAllows(stat.Mode, int(stat.Uid), int(stat.Gid), want)
}
