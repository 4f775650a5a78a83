// SPDX-License-Identifier: Apache-2.0

// Package dirlink keeps the one path that services read a set through. It is a link of
// ours ([Place.Link]), or the original folder: [Place.TakeOver] exchanges such
// a folder for the link in one step where the file system can, [Place.PutBack] the link
// for the folder. What has been copied elsewhere is compared before it is removed.
//
// The package never decides what is copied or current, never follows the link, and
// never removes a file that is not in the copy it was given.
package dirlink

import (
	"errors"
	"path"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// ErrNotAdoptable means that the set's folder holds what is not ours to replace.
var ErrNotAdoptable = errors.New("cannot be taken over")

// Place is where services read a set.
type Place struct {
	Dir    *safefs.Dir // the directory that it is in
	Folder string      // its own path, absolute on the host
	Target string      // the text of our link
}

func (p Place) name() string { return path.Base(p.Folder) }

// TidyHint says what to do about what does not belong there.
func (p Place) TidyHint() string {
	return "move what does not belong there out of " + p.Folder + ", then run again"
}

// ParkedLink is the link's name before it is exchanged for a folder, and the folder's then.
func (p Place) ParkedLink() string { return "." + p.name() + ".omen" }

// ParkedFolder is the name that omen-agent v0.1 gave the folder where there is no exchange.
func (p Place) ParkedFolder() string { return "." + p.name() + ".omen-old" }

// FoundFolder is where an uninstallation makes the original folder.
func (p Place) FoundFolder() string { return "." + p.name() + ".omen-found" }

// State is what stands at the set's folder.
type State int

// What can stand there.
const (
	Absent State = iota
	Linked       // our link
	Filled       // the original folder
)

// State says what stands there; what is neither ours nor a folder is an error.
func (p Place) State() (State, error) {
	info, err := p.Dir.Stat(p.name())
	switch info.Kind {
	case safefs.Absent: // also after an error
		return Absent, err
	case safefs.Folder:
		return Filled, nil
	case safefs.Link:
		target, err := p.Dir.ReadLink(p.name())
		if err != nil {
			return Absent, err
		}
		if target == p.Target {
			return Linked, nil
		}
		return Absent, errhint.Errorf("remove the link, after copying what it leads to if that is still needed", "%s is a link to %s: %w", p.Folder, target, ErrNotAdoptable)
	}
	return Absent, errhint.Errorf(p.TidyHint(), "%s is neither folder nor link: %w", p.Folder, ErrNotAdoptable)
}

// Link puts the link where nothing stands. It can be there, and not be durable yet.
func (p Place) Link() (created bool, err error) {
	if err := p.Dir.Symlink(p.Target, p.name()); err != nil {
		return false, err
	}
	return true, p.Dir.Sync()
}

// RemoveIfLink removes what has a name beside the place, where it is a link.
func (p Place) RemoveIfLink(name string) error {
	info, err := p.Dir.Stat(name)
	if err != nil || info.Kind != safefs.Link {
		return err
	}
	return p.Dir.Remove(name)
}
