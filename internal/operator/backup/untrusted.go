// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"errors"
	"fmt"
	"io/fs"
	"path"

	"funlab.casa/omen/internal/util/safefs"
)

// An untrustedTree is a directory that Keylime's servers may be able to change. The job follows no symlink in
// it, because a restore would hand the servers a copy of any file that they had linked to.
type untrustedTree struct {
	*collector
	group Group
	title string                 // names the tree for the operator
	skip  func(name string) bool // may be nil
}

// add adds the files of the directory at source under name.
func (t untrustedTree) add(name, source string) error {
	dir, err := safefs.Open("/", source)
	if err != nil {
		return safefs.IgnoreNotExist(err)
	}
	defer dir.Close()
	return t.addDir(name, dir)
}

func (t untrustedTree) addDir(name string, dir *safefs.Dir) error {
	entries, err := dir.Names()
	if err != nil {
		return err
	}
	for _, entry := range entries {
		child := path.Join(name, entry)
		if t.skip != nil && t.skip(child) {
			continue
		}
		t.fail(t.addChild(child, dir, entry))
	}
	return nil
}

func (t untrustedTree) addChild(name string, dir *safefs.Dir, entry string) error {
	info, err := dir.Stat(entry)
	if err != nil {
		return err
	}
	switch info.Kind {
	case safefs.Symlink:
		t.leaveOut("the symlinks in " + t.title + ", which Keylime's servers could have created")
	case safefs.Directory:
		subdir, err := dir.OpenSubdir(entry)
		if err != nil {
			return err
		}
		defer subdir.Close()
		return t.addDir(name, subdir)
	case safefs.RegularFile:
		content, opened, err := safefs.ReadFileChecked(dir.ProcPath(entry), maxFileSize, func(fs.FileInfo) error { return nil })
		if errors.Is(err, safefs.ErrTooLarge) {
			t.leaveOutLargeFile(name)
			return nil
		}
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		return t.addContent(t.group, name, dir.ProcPath(entry), opened, content)
	}
	return nil
}
