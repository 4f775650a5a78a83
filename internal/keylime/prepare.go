// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// ErrBackupMissing means that an edited main configuration file cannot be restored because its
// backup is gone.
var ErrBackupMissing = errors.New("backup is missing")

// componentState is the current or desired state of a component's files. A nil entry means that the
// file does not exist.
type componentState struct {
	profile    Profile
	dropInDir  *Entry // the conf.d directory
	dropIn     *Entry // the managed drop-in in conf.d
	uuidFile   *Entry // the UUIDFile in conf.d
	recordFile *Entry // the file that stores the undo record
	record     undoRecord
	main       *Entry // main configuration file; nil unless omen-agent edited it
	backup     *Entry // the backup of the main configuration file
}

// readComponentState reads a component's files. config must be an open handle to ConfigDir.
func readComponentState(config *safefs.Dir, profile Profile) (s componentState, err error) {
	s.profile = profile
	name := profile.Component
	if s.recordFile, s.record, err = readRecord(config, name); err != nil {
		return s, err
	}
	if e := s.record.Edit; e != nil {
		s.main, err = readEntry(config, mainFileName(name))
		if err == nil && e.Backup != "" {
			s.backup, err = readEntry(config, e.Backup)
		}
		if err != nil {
			return s, err
		}
	}
	dropInDir, err := config.OpenSubdir(dropInDirName(name))
	if err != nil {
		return s, safefs.IgnoreNotExist(err)
	}
	defer dropInDir.Close()
	info, err := dropInDir.StatSelf()
	if err != nil {
		return s, err
	}
	s.dropInDir = &Entry{IsFolder: true, Mode: info.Mode, UID: info.UID, GID: info.GID}
	s.uuidFile, err = readEntry(dropInDir, UUIDFile)
	if err != nil && !errors.Is(err, safefs.ErrUnsafeFile) { // a symlink is not omen-agent's file
		return s, err
	}
	s.dropIn, err = readEntry(dropInDir, DropInFile)
	return s, err
}

// revertMainFile returns the state in which omen-agent's edits to the main configuration file are
// reverted. Changes that the operator has made since are preserved, and in that case the backup is
// kept too.
func (s componentState) revertMainFile() (componentState, error) {
	edit := s.record.Edit
	name := mainFileName(s.profile.Component)
	next := s
	next.record.Edit = nil
	switch {
	case s.main == nil:
		return next, nil
	case edit.Backup != "" && s.backup == nil:
		return s, errhint.Errorf("set "+fmt.Sprint(edit.Keys)+" in "+ConfigDir+"/"+name+" to the values that they should have without omen-agent, and then remove "+ConfigDir+"/"+recordName(s.profile.Component),
			"%s: %w: %s", name, ErrBackupMissing, edit.Backup)
	}
	main := *s.main
	original := cmp.Or(s.backup, &Entry{})
	next.main = &main
	main.Content = original.Content
	if sha256Hex(s.main.Content) != edit.Wrote {
		main.Content = []byte(s.profile.restoreKeys(string(s.main.Content), string(original.Content), edit.Keys))
	} else if s.backup == nil {
		next.main = nil
	}
	if s.backup.sameContent(next.main) {
		next.backup = nil
	}
	return next, nil
}

// Prepare returns the change that installs the drop-in, which the caller performs with
// [Change.Apply]. The change also restores a main configuration file that an earlier version
// edited. config must be an open handle to ConfigDir, and root is used to find the vendor's files.
func (d DropIn) Prepare(root string, config *safefs.Dir, _ time.Time) (Change, error) {
	var err error
	if d.Settings, err = d.settingsWithRegistrarPort(root); err != nil {
		return Change{}, err
	}
	current, err := readComponentState(config, d.Profile)
	if err != nil {
		return Change{}, err
	}
	next, _ := current.revertMainFile() //nolint:errcheck // the drop-in overrides the edits; PrepareRemoval reports the error
	parent, err := config.StatSelf()
	if err != nil {
		return Change{}, err
	}
	isDirMissing := current.dropInDir == nil
	mustReturnDirToRoot := !isDirMissing && current.hasOmensDir(parent) && !current.dropInDir.belongsToRoot()
	if isDirMissing || mustReturnDirToRoot {
		next.dropInDir = d.newDir()
		next.record.Folder = true
	}
	next.dropIn = d.newFile(d.Content())
	isInEffect := current.dropIn.sameContent(next.dropIn) && d.modeAllows(current.dropIn.Mode, current.dropIn.UID, current.dropIn.GID, 4)
	if isInEffect && current.dropIn.belongsToRoot() {
		next.dropIn = current.dropIn // keep the file, whose group or mode the operator may have changed
	}
	if current.uuidFile != nil && !current.uuidFile.belongsToRoot() {
		next.uuidFile = d.newFile(current.uuidFile.Content)
	}
	change, err := current.changeTo(next)
	if isInEffect && current.main.sameContent(next.main) {
		change.Changed = false // a new owner needs no restart
	}
	return change, err
}

// hasOmensDir reports whether omen-agent has created the existing conf.d. An uninstallation deletes the record
// of that, but leaves the directory for the UUID file. Earlier releases gave the directory the mode 0500, which
// proves nothing if Keylime's tmpfiles.d rules have handed the whole parent to the user keylime.
func (s componentState) hasOmensDir(parent safefs.Info) bool {
	if s.record.Folder {
		return true
	}
	return s.uuidFile != nil && s.dropInDir.Mode == 0o500 && parent.UID == os.Geteuid()
}

// newFile returns a file that the component can read, but not change. Keylime's agent and tenant obey
// their configuration while they run as root.
func (d DropIn) newFile(content []byte) *Entry {
	return &Entry{Mode: 0o440, UID: os.Geteuid(), GID: d.GID, Content: content}
}

func (d DropIn) newDir() *Entry {
	return &Entry{IsFolder: true, Mode: 0o750, UID: os.Geteuid(), GID: d.GID}
}

func (e *Entry) belongsToRoot() bool { return e.UID == os.Geteuid() && e.Mode&0o022 == 0 }

// PrepareRemoval returns the change that restores a component's original configuration. The caller
// performs it with [Change.Apply].
func PrepareRemoval(config *safefs.Dir, profile Profile) (Change, error) {
	current, err := readComponentState(config, profile)
	if err != nil {
		return Change{}, err
	}
	next, err := current.revertMainFile()
	if err != nil {
		return Change{}, err
	}
	next.dropIn = nil
	if current.record.Folder {
		next.dropInDir = nil
		next.record.Folder = false
	}
	return current.changeTo(next)
}

// changeTo returns the change that turns state s into next. The change updates the undo record
// after the files that the record describes, and removes the backup last. An interruption therefore
// never loses what is needed to restore the main configuration file.
func (s componentState) changeTo(next componentState) (Change, error) {
	component := s.profile.Component
	recordFile, err := next.record.encode(s.recordFile)
	entries := []EntryChange{
		{Name: dropInDirName(component), Before: s.dropInDir, After: next.dropInDir},
		{Folder: dropInDirName(component), Name: DropInFile, Before: s.dropIn, After: next.dropIn},
		{Folder: dropInDirName(component), Name: UUIDFile, Before: s.uuidFile, After: next.uuidFile},
		{Name: mainFileName(component), Before: s.main, After: next.main},
		{Name: recordName(component), Before: s.recordFile, After: recordFile},
	}
	if next.dropIn == nil {
		entries[0], entries[1] = entries[1], entries[0]
	}
	if s.record.Edit != nil {
		entries = append(entries, EntryChange{Name: s.record.Edit.Backup, Before: s.backup, After: next.backup})
	}
	change := Change{Component: component, Places: slices.DeleteFunc(entries, EntryChange.isNoOp)}
	change.Changed = slices.ContainsFunc(change.Places, func(p EntryChange) bool { return p.Name == DropInFile || p.Name == mainFileName(component) })
	return change, err
}

// isNoOp reports whether the entry has the same content, mode and owner before and after.
func (c EntryChange) isNoOp() bool {
	a, b := c.Before, c.After
	return a.sameContent(b) && (a == nil || (a.Mode == b.Mode && a.UID == b.UID && a.GID == b.GID))
}
