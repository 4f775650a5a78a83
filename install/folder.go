// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"path"
	"syscall"

	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/internal/util/safefs"
)

// fillFolder makes a folder hold a generation, and no file of some others. It prefers the very files
// that were there before a change, which needs no space.
func fillFolder(f *found, folder *livedir.Folder, s snapshot, others ...snapshot) error {
	files, gone := f.layout(s), s.lacks(others...)
	if folder.Holds(files, gone) || folder.Back() == nil && folder.Holds(files, gone) {
		return nil
	}
	if err := folder.Stage(files, gone); err != nil {
		return err
	}
	return folder.Turn(files, gone)
}

// resetFolder is fillFolder for a folder that an interrupted installation may have left mixed.
func resetFolder(f *found, folder *livedir.Folder, s snapshot) (err error) {
	var interrupted snapshot
	if f.journal != nil {
		if interrupted, err = f.load(f.journal.To); err != nil {
			return err
		}
	}
	return fillFolder(f, folder, s, f.current, interrupted)
}

// makeFolder makes a folder that holds the current generation.
func makeFolder(f *found, name string) error {
	folder, err := livedir.Make(f.site.Root, name)
	if err != nil {
		return err
	}
	defer folder.Close()
	if err := fillFolder(f, folder, f.current); err != nil {
		return err
	}
	return folder.Clear()
}

// emptyFolder removes the files of all generations from the real folder.
func emptyFolder(f *found) error {
	return f.site.inFolder(func(folder *livedir.Folder) error {
		all, err := loadAll(f)
		if err != nil {
			return err
		}
		if err := folder.Remove(snapshot{}.lacks(all...)); err != nil {
			return err
		}
		return folder.Clear()
	})
}

func loadAll(f *found) ([]snapshot, error) {
	numbers, err := f.store.Numbers()
	if err != nil {
		return nil, err
	}
	var all []snapshot
	for _, number := range numbers {
		s, err := f.load(number)
		if err != nil {
			return nil, err
		}
		all = append(all, s)
	}
	return all, nil
}

// removeFolder removes the real folder if it is empty.
func removeFolder(s site) error {
	err := removeEmpty(s, s.Set.realFolder())
	if err != nil || !s.Set.linked() {
		return err
	}
	err = removeEmpty(s, path.Dir(s.Set.realFolder()))
	if errors.Is(err, syscall.EROFS) || errors.Is(err, syscall.EBUSY) {
		return nil // systemd has made it, for the sandbox of our unit
	}
	return err
}

func removeEmpty(s site, name string) error {
	parent, err := safefs.Open(s.Root, path.Dir(name))
	if err != nil {
		return safefs.IgnoreAbsent(err)
	}
	defer parent.Close()
	if err := parent.RemoveIfEmpty(path.Base(name)); err != nil {
		return err
	}
	if err := parent.RemoveIfEmpty(livedir.MadeName(name)); err != nil {
		return err
	}
	return parent.Sync()
}
