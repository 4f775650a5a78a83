// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"funlab.casa/omen/install/generation"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/util/safefs"
)

// A recaller reads a record, and reports whether it is there or corrupt: see [record.Recall].
type recaller func(dir *safefs.Dir, name string, r record.Record, log *slog.Logger) (there, bad bool, err error)

// peek is the recaller that leaves a corrupt record in place, for the next installation to report.
func peek(dir *safefs.Dir, name string, r record.Record, _ *slog.Logger) (there, bad bool, err error) {
	cause := record.Read(dir, name, r)
	if errors.Is(cause, record.ErrNewer) {
		return false, false, cause
	}
	return cause == nil, safefs.IgnoreAbsent(cause) != nil, nil
}

// readRecord fills in a record and returns it, or nil if it is missing or corrupt.
func readRecord[R record.Record](f *found, recall recaller, name string, empty R) (r R, bad bool, err error) {
	there, bad, err := recall(f.store.Dir, name, empty, f.site.Log)
	if there {
		r = empty
	}
	return r, bad, err
}

// recordOriginal adds the components, links and services that are new to the record of the original.
func recordOriginal(ctx context.Context, f *found, c *change) error {
	original := copyOriginal(f)
	for _, drop := range c.dropIns {
		if err := recordDropIn(f, original, drop.Profile.Component); err != nil {
			return err
		}
	}
	for _, link := range outputLinks(f) {
		if !slices.Contains(original.Outputs, link) {
			original.Outputs = append(original.Outputs, link)
		}
	}
	for _, p := range f.programs {
		if !slices.ContainsFunc(original.Services, func(s record.Service) bool { return s.Profile == p.profile.Name }) {
			// An uninstallation stops a service that did not run, so one whose state is unknown counts as running.
			ran := !errors.Is(p.controller.Alive(ctx), service.ErrNotRunning)
			original.Services = append(original.Services, record.Service{Profile: p.profile.Name, Ran: ran})
		}
	}
	return writeOriginal(f, original)
}

// copyOriginal returns a record of the original that the caller may change.
func copyOriginal(f *found) *record.Found {
	o := record.Found{Version: record.FoundVersion, MadeRoom: f.madeParent}
	if f.original != nil {
		o = *f.original
		o.DropIns, o.Outputs, o.Services = slices.Clone(o.DropIns), slices.Clone(o.Outputs), slices.Clone(o.Services)
	}
	o.At = f.site.Set.Folder
	return &o
}

// writeOriginal writes the record of the original; nil removes it.
func writeOriginal(f *found, original *record.Found) error {
	if original == nil {
		return record.Forget(f.store.Dir, record.FoundName)
	}
	return record.Write(f.store.Dir, record.FoundName, original)
}

// writeJournal writes the journal; nil removes it.
func writeJournal(f *found, j *record.Journal) error {
	if j == nil {
		return record.Forget(f.store.Dir, record.JournalName)
	}
	return record.Write(f.store.Dir, record.JournalName, j)
}

// expectReload notes in the journal that a reload command is about to run. The command outlives this
// process, and another one can then finish the installation: see resume.go.
func expectReload(f *found, c *change) {
	for _, p := range c.active(f) {
		if len(p.how.Command) > 0 {
			_ = noteReload(f, c, p, Reloading{p.how.Command[0], time.Now()}) // without the note it counts as interrupted
		}
	}
}

func noteReload(f *found, c *change, p *program, r Reloading) error {
	before := record.Before{Activity: string(p.before.status.Activity), Silent: p.before.silent, Served: p.before.served}
	if p.before.leaf != nil {
		before.Leaf = p.before.leaf.Raw
	}
	j := *c.journal
	j.Reload = &record.Reload{Command: r.Command, Began: r.Since, Was: f.current.number, Fresh: c.fresh, Before: before}
	return writeJournal(f, &j)
}

// Reloading returns the reload command of a postponed installation, or nil. It reads only the
// journal, because every renewal asks.
func (i *Installer) Reloading() *Reloading {
	j, _ := peekJournal(i.site()) // the installation reports a store that cannot be opened
	return reloadingIn(j)
}

// peekJournal returns the journal, or nil if it is missing or corrupt.
func peekJournal(s site) (*record.Journal, error) {
	store, err := generation.Open(s.Root, s.StateDir, s.Set.Name)
	if err != nil {
		return nil, safefs.IgnoreAbsent(err)
	}
	defer store.Close()
	j := new(record.Journal)
	err = record.Read(store.Dir, record.JournalName, j)
	switch {
	case record.Unreadable(err):
		return nil, err
	case err == nil:
		return j, nil
	}
	return nil, nil
}

func reloadingIn(j *record.Journal) *Reloading {
	if j == nil || j.Reload == nil {
		return nil
	}
	return &Reloading{Command: j.Reload.Command, Since: j.Reload.Began}
}

// doubtsName is the record of doubts about the current generation.
const doubtsName = "doubts"

type doubtRecord struct {
	Version int     `json:"version"`
	Doubts  []Doubt `json:"doubts"`
}

func (d *doubtRecord) Check() error {
	if d.Version != 1 || len(d.Doubts) > record.MaxEntries {
		return errors.New("record of doubts of another version, or too long")
	}
	return nil
}

// readDoubts returns the certificates that are recorded as installed but unverified. A missing or
// corrupt record lists none.
func readDoubts(f *found) ([]Doubt, error) {
	d := &doubtRecord{}
	err := record.Read(f.store.Dir, doubtsName, d)
	switch {
	case record.Unreadable(err):
		return nil, err
	case err == nil:
		return d.Doubts, nil
	}
	return nil, nil
}

// writeDoubts writes the record, or removes it if there are none.
func writeDoubts(f *found, all []Doubt) error {
	if len(all) > 0 {
		return record.Write(f.store.Dir, doubtsName, &doubtRecord{Version: 1, Doubts: all})
	}
	if info, err := f.store.Dir.Stat(doubtsName); err != nil || info.Kind == safefs.Absent {
		return err
	}
	return record.Forget(f.store.Dir, doubtsName)
}
