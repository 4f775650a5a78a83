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
	// ErrOverridden means that something else than we decides one of our settings.
	ErrOverridden = errors.New("setting is overridden")
	// ErrMalformed means that a component cannot start with a file.
	ErrMalformed = errors.New("file stops Keylime")
	// ErrIgnored means that Keylime goes on as if a file, or a part of it, were not there.
	ErrIgnored = errors.New("not read by Keylime")
	// ErrStray means that Keylime reads a file that looks put aside.
	ErrStray = errors.New("looks hidden or set aside, but Keylime reads it")
)

// Finding is a problem in a component's configuration.
type Finding struct {
	Path  string // of a file, or the name of an environment variable
	Key   string // "" where it is about the whole
	Err   error  // with path, key and remedy
	Stops bool   // with it our settings would not be what the component goes by
}

func newFinding(blocking bool, hint, path, key string, cause error) Finding {
	location := path
	if key != "" {
		location += ": " + key
	}
	return Finding{Path: path, Key: key, Stops: blocking, Err: errhint.Errorf(hint, "%s: %w", location, cause)}
}

// Stopping joins the findings that stop; nil where there is none.
func Stopping(findings []Finding) error {
	var errs []error
	for _, f := range findings {
		if f.Stops {
			errs = append(errs, f.Err)
		}
	}
	return errors.Join(errs...)
}

// Examine looks for what would decide our settings instead of us, or keep the component from
// reading them, in its files and environment ("NAME=value"). Other mistakes in these files are
// found too, and do not stop.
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
	if old := filepath.Join(root, ConfigDir, "keylime-agent.conf"); d.Profile.TOML && exists(old) {
		findings = append(findings, newFinding(false, "move its settings to agent.conf", old, "", ErrIgnored))
	}
	return append(findings, d.examineEnvironment(environment)...)
}

func (d DropIn) path(root string) string {
	return filepath.Join(root, ConfigDir, dropInDirName(d.Profile.Component), DropInFile)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// findInaccessibleDirs finds folders on the way that the component's user cannot open.
func (d DropIn) findInaccessibleDirs(root string) []Finding {
	var findings []Finding
	for path, want := range map[string]uint32{filepath.Join(root, ConfigDir): 1, filepath.Dir(d.path(root)): 5} {
		if info, err := os.Stat(path); err == nil && info.IsDir() && !d.canAccess(info, want) {
			findings = append(findings, newFinding(true, "give the folder to the user of the service, with mode 500", path, "", ErrIgnored))
		}
	}
	return findings
}

// unreadableFileHint says what to do about a file that the component's user cannot read. The folder is
// that user's: a command of root's on a path in it could be led to any other file.
func unreadableFileHint(path string) string {
	if target, err := os.Readlink(path); err == nil {
		return "remove it: it is a link to " + target
	}
	return "give it to the user of the service, with mode 440; until then it is ignored"
}

// examineFile checks a file that is not ours.
func (d DropIn) examineFile(root, path string) []Finding {
	info, err := os.Stat(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil // the main file
	}
	var findings []Finding
	isMain := filepath.Base(path) == mainFileName(d.Profile.Component)
	if err == nil && !d.canAccess(info, 4) {
		// Without its main file a component reads no drop-in either.
		findings = append(findings, newFinding(isMain, unreadableFileHint(path), path, "", ErrIgnored))
	}
	if name := filepath.Base(path); !isMain && (name[0] == '.' || !strings.HasSuffix(name, ".conf")) {
		findings = append(findings, newFinding(false, "move it out of the folder: every file in there counts", path, "", ErrStray))
	}
	data, err := safefs.ReadFile(path, maxConfigSize)
	if err != nil {
		return append(findings, newFinding(true, "make the file readable", path, "", err))
	}
	parsed, err := d.Profile.parse(string(data))
	if err != nil {
		return append(findings, newFinding(true, "correct the file: Keylime does not start with it", path, "", errors.Join(ErrMalformed, err)))
	}
	for section := range parsed {
		if component := d.Profile.Component; section != component && strings.EqualFold(strings.TrimSpace(section), component) {
			misspelled := fmt.Errorf("section [%s] is not [%s]", section, component)
			findings = append(findings, newFinding(false, "write ["+component+"]", path, "", errors.Join(ErrIgnored, misspelled)))
		}
	}
	return append(findings, d.findOverrides(root, path, parsed[d.Profile.Component])...)
}

// findOverrides finds our settings in a file that is read after them.
func (d DropIn) findOverrides(root, path string, values map[string]any) []Finding {
	if filepath.Dir(path) != filepath.Dir(d.path(root)) || filepath.Base(path) < DropInFile {
		return nil
	}
	var findings []Finding
	for _, setting := range d.Settings {
		if _, ok := values[setting.Key]; ok {
			findings = append(findings, newFinding(true, "take the setting out of that file, or give the file a name before "+DropInFile, path, setting.Key, ErrOverridden))
		}
	}
	return findings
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
			findings = append(findings, newFinding(true, "remove the variable from the unit (Environment=, EnvironmentFile=), or from what starts the service",
				"environment variable "+name, "", ErrOverridden))
		}
	}
	return findings
}

// modeAllows reports that mode bits let the component's user do want (4 read, 1 pass).
// A component that starts as root reads its configuration as root.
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
