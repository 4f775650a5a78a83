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

// A recordReader reads a record, and reports whether it is there or corrupt: see [record.Recall].
type recordReader func(dir *safefs.Dir, name string, r record.Record, log *slog.Logger) (ok, bad bool, err error)

// peekRecord is the recaller that leaves a corrupt record in place, for the next installation to report.
func peekRecord(dir *safefs.Dir, name string, r record.Record, _ *slog.Logger) (exists, corrupt bool, err error) {
	readErr := record.Read(dir, name, r)
	if errors.Is(readErr, record.ErrNewer) {
		return false, false, readErr
	}
	return readErr == nil, safefs.IgnoreAbsent(readErr) != nil, nil
}

// readRecord fills in a record and returns it, or nil if it is missing or corrupt.
func readRecord[R record.Record](hs *hostState, reader recordReader, name string, empty R) (r R, corrupt bool, err error) {
	exists, corrupt, err := reader(hs.store.Dir, name, empty, hs.config.Log)
	if exists {
		r = empty
	}
	return r, corrupt, err
}

// recordOriginal adds the components, links and services that are new to the record of the original.
func recordOriginal(ctx context.Context, hs *hostState, c *change) error {
	original := copyOriginal(hs)
	for _, dropIn := range c.dropIns {
		if err := recordOriginalDropIn(hs, original, dropIn.Profile.Component); err != nil {
			return err
		}
	}
	for _, link := range outputLinks(hs) {
		if !slices.Contains(original.Outputs, link) {
			original.Outputs = append(original.Outputs, link)
		}
	}
	for _, svc := range hs.services {
		if !slices.ContainsFunc(original.Services, func(s record.Service) bool { return s.Profile == svc.profile.Name }) {
			// An uninstallation stops a service that did not run, so one whose state is unknown counts as running.
			ran := !errors.Is(svc.controller.Alive(ctx), service.ErrNotRunning)
			original.Services = append(original.Services, record.Service{Profile: svc.profile.Name, Ran: ran})
		}
	}
	return writeOriginal(hs, original)
}

// copyOriginal returns a record of the original that the caller may change.
func copyOriginal(hs *hostState) *record.Found {
	o := record.Found{Version: record.FoundVersion, MadeRoom: hs.createdParent}
	if hs.original != nil {
		o = *hs.original
		o.DropIns, o.Outputs, o.Services = slices.Clone(o.DropIns), slices.Clone(o.Outputs), slices.Clone(o.Services)
	}
	o.At = hs.config.Set.Folder
	return &o
}

// writeOriginal writes the record of the original; nil removes it.
func writeOriginal(hs *hostState, original *record.Found) error {
	if original == nil {
		return record.Forget(hs.store.Dir, record.FoundName)
	}
	return record.Write(hs.store.Dir, record.FoundName, original)
}

// writeJournal writes the journal; nil removes it.
func writeJournal(hs *hostState, j *record.Journal) error {
	if j == nil {
		return record.Forget(hs.store.Dir, record.JournalName)
	}
	return record.Write(hs.store.Dir, record.JournalName, j)
}

// journalUpcomingReload notes in the journal that a reload command is about to run. The command outlives this
// process, and another one can then finish the installation: see resume.go.
func journalUpcomingReload(hs *hostState, c *change) {
	for _, svc := range c.activeServices(hs) {
		if len(svc.reload.Command) > 0 {
			_ = journalReload(hs, c, svc, Reloading{svc.reload.Command[0], time.Now()}) // without the note it counts as interrupted
		}
	}
}

func journalReload(hs *hostState, c *change, svc *managedService, r Reloading) error {
	before := record.Before{Activity: string(svc.before.status.Activity), Silent: svc.before.portClosed, Served: svc.before.servedInstalled}
	if svc.before.leaf != nil {
		before.Leaf = svc.before.leaf.Raw
	}
	j := *c.journal
	j.Reload = &record.Reload{Command: r.Command, Began: r.Since, Was: hs.current.number, Fresh: c.isNewGeneration, Before: before}
	return writeJournal(hs, &j)
}

// Reloading returns the reload command of a postponed installation, or nil. It reads only the
// journal, because every renewal asks.
func (i *Installer) Reloading() *Reloading {
	j, _ := peekJournal(i.config()) // the installation reports a store that cannot be opened
	return pendingReload(j)
}

// peekJournal returns the journal, or nil if it is missing or corrupt.
func peekJournal(cfg installerConfig) (*record.Journal, error) {
	store, err := generation.Open(cfg.Root, cfg.StateDir, cfg.Set.Name)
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

func pendingReload(j *record.Journal) *Reloading {
	if j == nil || j.Reload == nil {
		return nil
	}
	return &Reloading{Command: j.Reload.Command, Since: j.Reload.Began}
}

// unverifiedFile is the record of doubts about the current generation.
const unverifiedFile = "doubts"

type unverifiedRecord struct {
	Version int     `json:"version"`
	Doubts  []Doubt `json:"doubts"`
}

func (r *unverifiedRecord) Check() error {
	if r.Version != 1 || len(r.Doubts) > record.MaxEntries {
		return errors.New("record of doubts of another version, or too long")
	}
	return nil
}

// readUnverified returns the certificates that are recorded as installed but unverified. A missing or
// corrupt record lists none.
func readUnverified(hs *hostState) ([]Doubt, error) {
	rec := &unverifiedRecord{}
	err := record.Read(hs.store.Dir, unverifiedFile, rec)
	switch {
	case record.Unreadable(err):
		return nil, err
	case err == nil:
		return rec.Doubts, nil
	}
	return nil, nil
}

// writeUnverified writes the record, or removes it if there are none.
func writeUnverified(hs *hostState, unverified []Doubt) error {
	if len(unverified) > 0 {
		return record.Write(hs.store.Dir, unverifiedFile, &unverifiedRecord{Version: 1, Doubts: unverified})
	}
	if info, err := hs.store.Dir.Stat(unverifiedFile); err != nil || info.Kind == safefs.Absent {
		return err
	}
	return record.Forget(hs.store.Dir, unverifiedFile)
}
