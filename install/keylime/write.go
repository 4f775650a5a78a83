// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// ErrNoWayBack means that the original values of an edited main file are lost.
var ErrNoWayBack = errors.New("backup is missing")

// componentState is what stands on the disk for one component, or shall stand there.
type componentState struct {
	profile    Profile
	dropInDir  *Entry // conf.d
	dropIn     *Entry // our file in it
	recordFile *Entry // the record's file
	record     undoRecord
	main       *Entry // nil where its record does not say that we edited it
	backup     *Entry // of that
}

// readComponentState reads what stands in ConfigDir, given open as config.
func readComponentState(config *safefs.Dir, profile Profile) (s componentState, err error) {
	s.profile = profile
	name := profile.Component
	if s.recordFile, s.record, err = readRecord(config, name); err != nil {
		return s, err
	}
	if e := s.record.Edit; e != nil {
		if s.main, err = readEntry(config, mainFileName(name)); err == nil && e.Backup != "" {
			s.backup, err = readEntry(config, e.Backup)
		}
		if err != nil {
			return s, err
		}
	}
	dropInDir, err := config.Sub(dropInDirName(name))
	if err != nil {
		return s, safefs.IgnoreAbsent(err)
	}
	defer dropInDir.Close()
	info, err := dropInDir.Self()
	if err != nil {
		return s, err
	}
	s.dropInDir = &Entry{IsFolder: true, Mode: info.Mode, UID: info.UID, GID: info.GID}
	s.dropIn, err = readEntry(dropInDir, DropInFile)
	return s, err
}

// revertMainFile has the main file as it was before we edited it. What others have changed there
// since stays, and then its backup too.
func (s componentState) revertMainFile() (componentState, error) {
	edit, name, next := s.record.Edit, mainFileName(s.profile.Component), s
	next.record.Edit = nil
	switch {
	case s.main == nil:
		return next, nil
	case edit.Backup != "" && s.backup == nil:
		return s, errhint.Errorf("set "+fmt.Sprint(edit.Keys)+" in "+ConfigDir+"/"+name+" as they should be without omen-agent, then remove "+ConfigDir+"/"+recordName(s.profile.Component),
			"%s: %w: %s", name, ErrNoWayBack, edit.Backup)
	}
	main, original := *s.main, cmp.Or(s.backup, &Entry{})
	next.main = &main
	if main.Content = original.Content; sha256Hex(s.main.Content) != edit.Wrote {
		main.Content = []byte(s.profile.restoreKeys(string(s.main.Content), string(original.Content), edit.Keys))
	} else if s.backup == nil {
		next.main = nil
	}
	if s.backup.sameContent(next.main) {
		next.backup = nil
	}
	return next, nil
}

// Prepare says what has to change in ConfigDir, given open as config; Apply does it. Root has
// the vendor's files. A main file that an earlier version edited is put back.
func (d DropIn) Prepare(root string, config *safefs.Dir, _ time.Time) (Written, error) {
	var err error
	if d.Settings, err = d.settingsWithRegistrarPort(root); err != nil {
		return Written{}, err
	}
	current, err := readComponentState(config, d.Profile)
	if err != nil {
		return Written{}, err
	}
	next, _ := current.revertMainFile() //nolint:errcheck // a drop-in counts more than what stays there; Leave tells
	if current.dropInDir == nil {
		next.dropInDir, next.record.Folder = &Entry{IsFolder: true, Mode: 0o500, UID: d.UID, GID: d.GID}, true
	}
	next.dropIn = &Entry{Mode: 0o440, UID: d.UID, GID: d.GID, Content: d.Content()}
	if current.dropIn.sameContent(next.dropIn) && d.modeAllows(current.dropIn.Mode, current.dropIn.UID, current.dropIn.GID, 4) {
		next.dropIn = current.dropIn // its owner may have been changed on purpose
	}
	return current.changeTo(next)
}

// Leave says what puts a component back as it was found; Apply does it.
func Leave(config *safefs.Dir, profile Profile) (Written, error) {
	current, err := readComponentState(config, profile)
	if err != nil {
		return Written{}, err
	}
	next, err := current.revertMainFile()
	if err != nil {
		return Written{}, err
	}
	if next.dropIn = nil; current.record.Folder {
		next.dropInDir, next.record.Folder = nil, false
	}
	return current.changeTo(next)
}

// changeTo lists what has to change, so ordered that the record always tells the way back.
func (s componentState) changeTo(next componentState) (Written, error) {
	component := s.profile.Component
	recordFile, err := next.record.encode(s.recordFile)
	entries := []Place{
		{Name: dropInDirName(component), Before: s.dropInDir, After: next.dropInDir},
		{Folder: dropInDirName(component), Name: DropInFile, Before: s.dropIn, After: next.dropIn},
		{Name: mainFileName(component), Before: s.main, After: next.main},
		{Name: recordName(component), Before: s.recordFile, After: recordFile},
	}
	if next.dropIn == nil {
		entries[0], entries[1] = entries[1], entries[0]
	}
	if s.record.Edit != nil {
		entries = append(entries, Place{Name: s.record.Edit.Backup, Before: s.backup, After: next.backup})
	}
	change := Written{Component: component, Places: slices.DeleteFunc(entries, Place.isNoOp)}
	change.Changed = slices.ContainsFunc(change.Places, func(p Place) bool { return p.Name == DropInFile || p.Name == mainFileName(component) })
	return change, err
}

// isNoOp reports that nothing changes.
func (p Place) isNoOp() bool {
	a, b := p.Before, p.After
	return a.sameContent(b) && (a == nil || a.Mode == b.Mode && a.UID == b.UID && a.GID == b.GID)
}
