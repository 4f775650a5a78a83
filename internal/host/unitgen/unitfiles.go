// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/install/unitfile"
	"funlab.casa/omen/internal/util/safefs"
)

// What is read at most.
const (
	maxUnitFileSize = 256 << 10 // bytes of one file
	maxDirEntries   = 8192      // names of one folder
)

// unitFiles are what the folders of a host have, by name.
type unitFiles struct {
	paths   map[string][]string // the first counts
	aliases map[string]string   // to another name of the same unit
}

func findUnitFiles(root string) unitFiles {
	u := unitFiles{map[string][]string{}, map[string]string{}}
	for _, dir := range unitfile.Folders {
		for _, entry := range readDirEntries(filepath.Join(root, dir)) {
			path, name := filepath.Join(root, dir, entry.Name()), entry.Name()
			u.paths[name] = append(u.paths[name], path)
			target, _ := os.Readlink(path) //nolint:errcheck // it is not a link
			if targetName := filepath.Base(target); len(u.paths[name]) == 1 && isUnitName(targetName) && targetName != name {
				u.aliases[name] = targetName
			}
		}
	}
	return u
}

// readDirEntries lists a folder as far as it can be read; one that is not there is empty.
func readDirEntries(path string) []fs.DirEntry {
	dir, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer dir.Close()
	dirEntries, _ := dir.ReadDir(maxDirEntries)
	return dirEntries
}

// canonicalName is the name of a unit that may have several.
func (u unitFiles) canonicalName(name string) string {
	for range len(u.aliases) { // links in a ring lead nowhere
		target, ok := u.aliases[name]
		if !ok {
			break
		}
		name = target
	}
	return name
}

// read reads a unit with its drop-ins, in the form of a file. Orders add to each
// other: which drop-in comes first is no matter.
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

// filesInDirs lists the files in all folders with these names.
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

// isUnitName tells the name of a unit; a template is none.
func isUnitName(name string) bool {
	suffixes := []string{".service", ".target", ".socket", ".mount", ".automount", ".swap", ".path", ".timer", ".device"}
	return slices.Contains(suffixes, filepath.Ext(name)) && !strings.Contains(name, "@.")
}

// readUnit reads a unit file: a regular file, of which the beginning counts where it is
// too long. A link to /dev/null masks a unit.
func readUnit(path string) []unitfile.Setting {
	content, err := safefs.ReadFile(path, maxUnitFileSize)
	if err != nil && !errors.Is(err, safefs.ErrTooLarge) {
		return nil
	}
	return unitfile.Parse(string(content))
}
