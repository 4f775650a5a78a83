// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
)

// copyTree copies a directory tree, preserving modes, owners, symlinks and hard links. The
// destination directory may already exist.
func copyTree(from, to string) error {
	copied := map[uint64]string{}
	return filepath.WalkDir(from, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		name := to + strings.TrimPrefix(path, from)
		stat := info.Sys().(*syscall.Stat_t)
		if first, ok := copied[stat.Ino]; ok && !info.IsDir() {
			return os.Link(first, name)
		}
		copied[stat.Ino] = name
		return copyEntry(path, name, info)
	})
}

func copyEntry(from, to string, info fs.FileInfo) error {
	var err error
	switch {
	case info.IsDir():
		err = os.Mkdir(to, 0o700)
		if errors.Is(err, fs.ErrExist) {
			err = nil
		}
	case info.Mode()&fs.ModeSymlink != 0:
		var target string
		target, err = os.Readlink(from)
		if err == nil {
			err = os.Symlink(target, to)
		}
	default:
		var data []byte
		data, err = os.ReadFile(from)
		if err == nil {
			err = os.WriteFile(to, data, 0o600)
		}
	}
	if err != nil {
		return err
	}
	stat := info.Sys().(*syscall.Stat_t)
	if err := os.Lchown(to, int(stat.Uid), int(stat.Gid)); err != nil || info.Mode()&fs.ModeSymlink != 0 {
		return err
	}
	return os.Chmod(to, info.Mode().Perm())
}

var (
	generationPattern  = regexp.MustCompile(`gen-[0-9]{6}`)
	rejectedSetPattern = regexp.MustCompile(`refused-[0-9]{6}`)
)

// generations returns the name of the current generation, and the sorted names of all generations.
func (h *testHost) generations() (current string, names []string, err error) {
	store := filepath.Join(h.root, h.storeDir())
	current, err = os.Readlink(store + "/current")
	if err != nil {
		return "", nil, err
	}
	dirs, err := filepath.Glob(store + "/gen-*")
	for _, dir := range dirs {
		names = append(names, filepath.Base(dir))
	}
	slices.Sort(names)
	return current, names, err
}

// layout lists every path under /etc, /var/lib and /run with its type, mode, owner and symlink
// target. Generation numbers are replaced by offsets from the current generation, so that hosts can
// be compared.
func (h *testHost) layout() ([]string, error) {
	currentName, names, err := h.generations()
	if err != nil {
		return nil, err
	}
	relativeName := func(name string) string {
		return fmt.Sprintf("gen%+d", slices.Index(names, name)-slices.Index(names, currentName))
	}
	var lines []string
	for _, dir := range []string{"etc", "var/lib", "run"} {
		top := filepath.Join(h.root, dir)
		err := filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			line, err := describeEntry(strings.TrimPrefix(path, h.root), path, entry)
			line = rejectedSetPattern.ReplaceAllString(line, "refused")
			lines = append(lines, generationPattern.ReplaceAllStringFunc(line, relativeName))
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	slices.Sort(lines)
	return lines, nil
}

func describeEntry(name, path string, entry fs.DirEntry) (string, error) {
	info, err := entry.Info()
	if err != nil {
		return name, err
	}
	stat := info.Sys().(*syscall.Stat_t)
	line := fmt.Sprintf("%s %s %d:%d", name, info.Mode(), stat.Uid, stat.Gid)
	if info.Mode()&fs.ModeSymlink != 0 {
		target, err := os.Readlink(path)
		return line + " -> " + target, err
	}
	return line, nil
}
