// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/util/safefs"
)

// Limits on how much the generator reads.
const (
	maxUnitFileSize = 256 << 10 // bytes per file
	maxDirEntries   = 8192      // entries per directory
)

// unitFiles is an index of the entries in a host's systemd unit directories.
type unitFiles struct {
	paths   map[string][]string // full paths in order of precedence, keyed by file name
	aliases map[string]string   // maps an alias to the unit name that it links to
}

func findUnitFiles(root string) unitFiles {
	u := unitFiles{map[string][]string{}, map[string]string{}}
	for _, dir := range unitfile.Folders {
		for _, entry := range readDirEntries(filepath.Join(root, dir)) {
			name := entry.Name()
			path := filepath.Join(root, dir, name)
			u.paths[name] = append(u.paths[name], path)
			target, _ := os.Readlink(path) //nolint:errcheck // target is empty if path is not a symlink
			if targetName := filepath.Base(target); len(u.paths[name]) == 1 && isUnitName(targetName) && targetName != name {
				u.aliases[name] = targetName
			}
		}
	}
	return u
}

// readDirEntries returns as many entries of a directory as it can read. It treats a missing
// directory as empty.
func readDirEntries(path string) []fs.DirEntry {
	dir, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer dir.Close()
	dirEntries, _ := dir.ReadDir(maxDirEntries)
	return dirEntries
}

// canonicalName resolves a unit alias to the unit's real name.
func (u unitFiles) canonicalName(name string) string {
	for range len(u.aliases) { // bounded, because symlinks can form a loop
		target, ok := u.aliases[name]
		if !ok {
			break
		}
		name = target
	}
	return name
}

// read returns the settings of a unit file, followed by the settings of its drop-ins. It does not
// sort the drop-ins, because ordering dependencies are additive.
func (u unitFiles) read(name string) (settings []unitfile.Setting) {
	template, _ := unitfile.Template(name)
	if paths := slices.Concat(u.paths[name], u.paths[template]); len(paths) > 0 {
		settings = readUnit(paths[0])
	}
	for _, path := range u.filesInDirs(name+".d", template+".d", strings.TrimPrefix(filepath.Ext(name), ".")+".d") {
		if strings.HasSuffix(path, ".conf") {
			settings = append(settings, readUnit(path)...)
		}
	}
	return settings
}

// filesInDirs returns the paths of the files in all unit subdirectories with the given names, such
// as "nginx.service.d".
func (u unitFiles) filesInDirs(names ...string) (paths []string) {
	for _, name := range names {
		for _, dir := range u.paths[name] {
			for _, entry := range readDirEntries(dir) {
				paths = append(paths, filepath.Join(dir, entry.Name()))
			}
		}
	}
	return paths
}

// isUnitName reports whether name is the name of a unit. It returns false for a template.
func isUnitName(name string) bool {
	suffixes := []string{".service", ".target", ".socket", ".mount", ".automount", ".swap", ".path", ".timer", ".device"}
	return slices.Contains(suffixes, filepath.Ext(name)) && !strings.Contains(name, "@.")
}

// readUnit parses a unit file. If the file is too large, only its beginning is parsed. readUnit
// returns nil for anything but a readable regular file, such as a unit masked by a symlink to
// /dev/null.
func readUnit(path string) []unitfile.Setting {
	content, err := safefs.ReadFile(path, maxUnitFileSize)
	if err != nil && !errors.Is(err, safefs.ErrTooLarge) {
		return nil
	}
	return unitfile.Parse(string(content))
}
