// SPDX-License-Identifier: Apache-2.0

package dirlink

import (
	"errors"
	"io/fs"

	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/generation"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// TakeOver exchanges folder and link, and removes the folder if it is what was copied.
func (p Place) TakeOver(copied []safefs.File) error {
	if err := p.Dir.Symlink(p.Target, p.ParkedLink()); err != nil {
		return err
	}
	err := p.Dir.Exchange(p.ParkedLink(), p.name())
	switch {
	case err == nil:
		err = p.discard(p.ParkedLink(), copied, func() error { return p.Dir.Exchange(p.ParkedLink(), p.name()) })
	case safefs.CannotExchange(err):
		// The copied files are removed first. For that moment nothing stands at the path; an
		// installation that was interrupted there is mended by the next one.
		if err = p.discard(p.name(), copied, func() error { return nil }); err == nil {
			err = p.fillPlace()
		}
	}
	if err != nil {
		removeErr := p.RemoveIfLink(p.ParkedLink())
		return errors.Join(err, removeErr)
	}
	return p.Dir.Sync()
}

// fillPlace puts the link where the folder stood: a new one if the parked one cannot be moved.
func (p Place) fillPlace() error {
	err := p.Dir.Rename(p.ParkedLink(), p.name())
	if err == nil {
		return nil
	}
	if again := p.Dir.Symlink(p.Target, p.name()); again != nil {
		return errors.Join(err, again)
	}
	return p.Dir.Remove(p.ParkedLink())
}

// Finish ends what was interrupted while copied files were removed from a folder that cannot be
// moved: the waiting link takes its place. Another folder, or a whole one, stays.
func (p Place) Finish(copied []safefs.File) error {
	waits, err := p.Dir.Stat(p.ParkedLink())
	if err != nil || waits.Kind != safefs.Link {
		return err // nothing was begun
	}
	if target, err := p.Dir.ReadLink(p.ParkedLink()); err != nil || target != p.Target {
		return err
	}
	stands, err := p.Dir.Stat(p.name())
	if err != nil || stands.Kind != safefs.Folder && stands.Kind != safefs.Absent {
		return err
	}
	if stands.Kind == safefs.Folder {
		found, err := p.filesIn(p.name())
		if record.Unreadable(err) {
			return err
		}
		if half := err == nil && fileset.HasAll(copied, found) && !fileset.HasAll(found, copied); !half {
			return nil
		}
		if err := p.Dir.RemoveFlat(p.name()); err != nil {
			return err
		}
	}
	if err := p.fillPlace(); err != nil {
		return err
	}
	return p.Dir.Sync()
}

// discard removes a directory that holds only copied files. If that cannot be verified, it calls
// putBack and removes nothing.
func (p Place) discard(name string, copied []safefs.File, putBack func() error) error {
	if err := p.checkDiscardable(name, copied); err != nil {
		putBackErr := putBack()
		return errors.Join(err, putBackErr)
	}
	return p.Dir.RemoveFlat(name)
}

// checkDiscardable makes earlier renames durable, and verifies that a directory holds only copied files.
func (p Place) checkDiscardable(name string, copied []safefs.File) error {
	if err := p.Dir.Sync(); err != nil {
		return err
	}
	same, err := p.Holds(name, copied)
	if err != nil || same {
		return err
	}
	return errhint.Errorf("find what writes there (a timer of the manual set-up?), stop it, run again",
		"%s changed while it was taken over: %w", p.Folder, ErrNotAdoptable)
}

// Holds reports whether a folder has none but these files with these contents.
func (p Place) Holds(name string, copied []safefs.File) (bool, error) {
	found, err := p.filesIn(name)
	return err == nil && fileset.HasAll(copied, found), err
}

// Whole reports that the folder is in its place with everything in it.
func (p Place) Whole(copied []safefs.File) bool {
	found, err := p.filesIn(p.name())
	return err == nil && fileset.HasAll(found, copied)
}

func (p Place) filesIn(name string) ([]safefs.File, error) {
	folder, err := p.Dir.Sub(name)
	if err != nil {
		return nil, err
	}
	defer folder.Close()
	return generation.ReadPlain(folder)
}

// Mend writes files back that were removed from the folder, which is still in its place.
func (p Place) Mend(copied []safefs.File, was *record.Folder) error {
	state, err := p.State()
	if err != nil || state != Filled {
		return err
	}
	folder, err := p.Dir.Sub(p.name())
	if err != nil {
		return err
	}
	defer folder.Close()
	for _, f := range copied {
		if failed := folder.Create(was.AsFound(f)); !errors.Is(failed, fs.ErrExist) {
			err = errors.Join(err, failed)
		}
	}
	syncErr := folder.Sync() // for the files that were restored, even if others were not
	return errors.Join(err, syncErr)
}

// PutBack makes the original folder, and has it take the place.
func (p Place) PutBack(state State, was *record.Folder, files []safefs.File) error {
	if err := p.writeFolder(was, files); err != nil {
		return err
	}
	name, link := p.FoundFolder(), p.name()
	if state == Linked {
		err := p.Dir.Exchange(name, link)
		if err == nil {
			return p.removeExchangedLink(name)
		}
		if !safefs.CannotExchange(err) {
			return err
		}
		if err := p.Dir.Remove(link); err != nil {
			return err
		}
	}
	if err := p.Dir.Rename(name, link); err != nil {
		return err
	}
	return p.Dir.Sync()
}

// removeExchangedLink removes the symlink that an exchange has moved to name. The exchange is made
// durable first: otherwise a power cut could leave nothing at the set's path.
func (p Place) removeExchangedLink(name string) error {
	if err := p.Dir.Sync(); err != nil {
		return err
	}
	if err := p.Dir.Remove(name); err != nil {
		return err
	}
	return p.Dir.Sync()
}

func (p Place) writeFolder(was *record.Folder, files []safefs.File) error {
	dir, err := p.Dir.Make(p.FoundFolder(), was.Mode, was.UID, was.GID)
	if err != nil {
		return err
	}
	defer dir.Close()
	for _, f := range files {
		if err := dir.Create(was.AsFound(f)); err != nil {
			return err
		}
	}
	if err := dir.Sync(); err != nil {
		return err
	}
	return p.Dir.Sync()
}
