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

// state is what stands on the disk for one component, or shall stand there.
type state struct {
	profile Profile
	folder  *Entry // conf.d
	dropIn  *Entry // our file in it
	saved   *Entry // the record's file
	record  record
	main    *Entry // nil where its record does not say that we edited it
	backup  *Entry // of that
}

// survey reads what stands in ConfigDir, given open as config.
func survey(config *safefs.Dir, profile Profile) (s state, err error) {
	s.profile = profile
	name := profile.Component
	if s.saved, s.record, err = readRecord(config, name); err != nil {
		return s, err
	}
	if e := s.record.Edit; e != nil {
		if s.main, err = read(config, mainName(name)); err == nil && e.Backup != "" {
			s.backup, err = read(config, e.Backup)
		}
		if err != nil {
			return s, err
		}
	}
	conf, err := config.Sub(folderName(name))
	if err != nil {
		return s, safefs.IgnoreAbsent(err)
	}
	defer conf.Close()
	self, err := conf.Self()
	if err != nil {
		return s, err
	}
	s.folder = &Entry{IsFolder: true, Mode: self.Mode, UID: self.UID, GID: self.GID}
	s.dropIn, err = read(conf, DropInFile)
	return s, err
}

// unedited has the main file as it was before we edited it. What others have changed there
// since stays, and then its backup too.
func (s state) unedited() (state, error) {
	e, name, next := s.record.Edit, mainName(s.profile.Component), s
	next.record.Edit = nil
	switch {
	case s.main == nil:
		return next, nil
	case e.Backup != "" && s.backup == nil:
		return s, errhint.Errorf("set "+fmt.Sprint(e.Keys)+" in "+ConfigDir+"/"+name+" as they should be without omen-agent, then remove "+ConfigDir+"/"+recordName(s.profile.Component),
			"%s: %w: %s", name, ErrNoWayBack, e.Backup)
	}
	main, before := *s.main, cmp.Or(s.backup, &Entry{})
	next.main = &main
	if main.Content = before.Content; sum(s.main.Content) != e.Wrote {
		main.Content = []byte(s.profile.restored(string(s.main.Content), string(before.Content), e.Keys))
	} else if s.backup == nil {
		next.main = nil
	}
	if s.backup.same(next.main) {
		next.backup = nil
	}
	return next, nil
}

// Prepare says what has to change in ConfigDir, given open as config; Apply does it. Root has
// the vendor's files. A main file that an earlier version edited is put back.
func (d DropIn) Prepare(root string, config *safefs.Dir, _ time.Time) (Written, error) {
	var err error
	if d.Settings, err = d.withPort(root); err != nil {
		return Written{}, err
	}
	now, err := survey(config, d.Profile)
	if err != nil {
		return Written{}, err
	}
	next, _ := now.unedited() //nolint:errcheck // a drop-in counts more than what stays there; Leave tells
	if now.folder == nil {
		next.folder, next.record.Folder = &Entry{IsFolder: true, Mode: 0o500, UID: d.UID, GID: d.GID}, true
	}
	next.dropIn = &Entry{Mode: 0o440, UID: d.UID, GID: d.GID, Content: d.Content()}
	if now.dropIn.same(next.dropIn) && d.mayRead(now.dropIn.Mode, now.dropIn.UID, now.dropIn.GID, 4) {
		next.dropIn = now.dropIn // its owner may have been changed on purpose
	}
	return now.become(next)
}

// Leave says what puts a component back as it was found; Apply does it.
func Leave(config *safefs.Dir, profile Profile) (Written, error) {
	now, err := survey(config, profile)
	if err != nil {
		return Written{}, err
	}
	next, err := now.unedited()
	if err != nil {
		return Written{}, err
	}
	if next.dropIn = nil; now.record.Folder {
		next.folder, next.record.Folder = nil, false
	}
	return now.become(next)
}

// become lists what has to change, so ordered that the record always tells the way back.
func (s state) become(next state) (Written, error) {
	component := s.profile.Component
	saved, err := next.record.entry(s.saved)
	places := []Place{
		{Name: folderName(component), Before: s.folder, After: next.folder},
		{Folder: folderName(component), Name: DropInFile, Before: s.dropIn, After: next.dropIn},
		{Name: mainName(component), Before: s.main, After: next.main},
		{Name: recordName(component), Before: s.saved, After: saved},
	}
	if next.dropIn == nil {
		places[0], places[1] = places[1], places[0]
	}
	if s.record.Edit != nil {
		places = append(places, Place{Name: s.record.Edit.Backup, Before: s.backup, After: next.backup})
	}
	done := Written{Component: component, Places: slices.DeleteFunc(places, Place.stays)}
	done.Changed = slices.ContainsFunc(done.Places, func(p Place) bool { return p.Name == DropInFile || p.Name == mainName(component) })
	return done, err
}

// stays reports that nothing changes.
func (p Place) stays() bool {
	a, b := p.Before, p.After
	return a.same(b) && (a == nil || a.Mode == b.Mode && a.UID == b.UID && a.GID == b.GID)
}
