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
	maxUnitFile  = 256 << 10 // bytes of one file
	maxUnitFiles = 8192      // names of one folder
)

// unitFiles are what the folders of a host have, by name.
type unitFiles struct {
	paths map[string][]string // the first counts
	links map[string]string   // to another name of the same unit
}

func findUnitFiles(root string) unitFiles {
	u := unitFiles{map[string][]string{}, map[string]string{}}
	for _, folder := range unitfile.Folders {
		for _, entry := range entries(filepath.Join(root, folder)) {
			path, name := filepath.Join(root, folder, entry.Name()), entry.Name()
			u.paths[name] = append(u.paths[name], path)
			target, _ := os.Readlink(path) //nolint:errcheck // it is not a link
			if to := filepath.Base(target); len(u.paths[name]) == 1 && isUnit(to) && to != name {
				u.links[name] = to
			}
		}
	}
	return u
}

// entries lists a folder as far as it can be read; one that is not there is empty.
func entries(folder string) []fs.DirEntry {
	dir, err := os.Open(folder)
	if err != nil {
		return nil
	}
	defer dir.Close()
	all, _ := dir.ReadDir(maxUnitFiles)
	return all
}

// realName is the name of a unit that may have several.
func (u unitFiles) realName(name string) string {
	for range len(u.links) { // links in a ring lead nowhere
		to, is := u.links[name]
		if !is {
			break
		}
		name = to
	}
	return name
}

// read reads a unit with its drop-ins, in the form of a file. Orders add to each
// other: which drop-in comes first is no matter.
func (u unitFiles) read(name string) (all []unitfile.Setting) {
	template, _ := unitfile.Template(name)
	if paths := slices.Concat(u.paths[name], u.paths[template]); len(paths) > 0 {
		all = readUnit(paths[0])
	}
	for _, path := range u.inside(name+".d", template+".d", strings.TrimPrefix(filepath.Ext(name), ".")+".d") {
		if strings.HasSuffix(path, ".conf") {
			all = append(all, readUnit(path)...)
		}
	}
	return all
}

// inside lists the files in all folders with these names.
func (u unitFiles) inside(names ...string) (paths []string) {
	for _, name := range names {
		for _, folder := range u.paths[name] {
			for _, entry := range entries(folder) {
				paths = append(paths, filepath.Join(folder, entry.Name()))
			}
		}
	}
	return paths
}

// isUnit tells the name of a unit; a template is none.
func isUnit(name string) bool {
	kinds := []string{".service", ".target", ".socket", ".mount", ".automount", ".swap", ".path", ".timer", ".device"}
	return slices.Contains(kinds, filepath.Ext(name)) && !strings.Contains(name, "@.")
}

// readUnit reads a unit file: a regular file, of which the beginning counts where it is
// too long. A link to /dev/null masks a unit.
func readUnit(path string) []unitfile.Setting {
	content, err := safefs.ReadFile(path, maxUnitFile)
	if err != nil && !errors.Is(err, safefs.ErrTooLarge) {
		return nil
	}
	return unitfile.Parse(string(content))
}
