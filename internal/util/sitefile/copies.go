// SPDX-License-Identifier: Apache-2.0

// Package sitefile keeps copies of the site's files that omen-agent has had to replace, and carries the
// notes about such files to the command that prints them.
package sitefile

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"funlab.casa/omen/internal/util/safefs"
)

// DirName is the directory of the copies, in omen-agent's state directory. No certificate set can have
// this name. A copy is called SET.FILE.N, where N counts the copies of that file.
const DirName = "replaced.d"

// MaxSize is the size of the largest file that is copied, in bytes.
const MaxSize = 4 << 20

// latestCopies is the number of copies of a file to keep besides the first. A service that owns its key
// file could otherwise fill the disk.
const latestCopies = 4

// Keep durably stores content as a copy of the named file, and returns the copy's path. It needs no
// disk space if a copy has that content already. The caller must hold the install lock.
func Keep(state *safefs.Dir, name string, content []byte) (string, error) {
	dir, err := state.OpenSubdir(DirName)
	if errors.Is(err, fs.ErrNotExist) {
		dir, err = state.Mkdir(DirName, 0o700, os.Geteuid(), os.Getegid())
	}
	if err != nil {
		return "", err
	}
	defer dir.Close()
	copyName, err := store(dir, name, content)
	if err != nil {
		return "", err
	}
	if err := dir.Sync(); err != nil {
		return "", err
	}
	return path.Join(dir.Path(), copyName), state.Sync()
}

func store(dir *safefs.Dir, name string, content []byte) (string, error) {
	numbers, err := copyNumbers(dir, name)
	if err != nil {
		return "", err
	}
	nameOf := func(number int) string { return name + "." + strconv.Itoa(number) }
	next := 1
	for _, number := range numbers {
		if existing, err := dir.Read(nameOf(number), MaxSize); err == nil && bytes.Equal(existing.Content, content) {
			return existing.Name, nil
		}
		next = number + 1
	}
	file := safefs.File{Name: nameOf(next), Mode: 0o600, UID: os.Geteuid(), GID: os.Getegid(), Content: content}
	if err := dir.ReplaceVia(dir, ".new", file); err != nil {
		return "", err
	}
	for i := 1; i <= len(numbers)-latestCopies; i++ {
		if err := dir.Remove(nameOf(numbers[i])); err != nil {
			return "", err
		}
	}
	return file.Name, nil
}

// copyNumbers returns the numbers of the named file's copies, oldest first.
func copyNumbers(dir *safefs.Dir, name string) (numbers []int, err error) {
	entries, err := dir.Names()
	for _, entry := range entries {
		suffix, isCopy := strings.CutPrefix(entry, name+".")
		if number, err := strconv.Atoi(suffix); isCopy && err == nil {
			numbers = append(numbers, number)
		}
	}
	slices.Sort(numbers)
	return numbers, err
}

// List returns the paths of all copies.
func List(root, stateDir string) (paths []string, err error) {
	dir, err := safefs.Open(root, path.Join(stateDir, DirName))
	if err != nil {
		return nil, safefs.IgnoreNotExist(err)
	}
	defer dir.Close()
	names, err := dir.Names()
	for _, name := range names {
		paths = append(paths, path.Join(dir.Path(), name))
	}
	return paths, err
}
