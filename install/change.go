// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"slices"
	"time"

	"funlab.casa/omen/install/internal/dirlink"
	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// change is what an installation does, and how far it has come. Only this file writes it.
type change struct {
	// The plan.
	next     snapshot
	fresh    bool               // next is a new generation, not an earlier one
	adopted  *originalFiles     // the folder that Keylime's symlink replaces; nil for none
	links    []record.Link      // to CA bundles, still to be made
	dropIns  []keylime.DropIn   // Keylime's settings that go with next
	settings []keylime.Written  // what they change in its configuration
	newUUID  *keylime.DropIn    // of an agent that gets its UUID from the EK now; nil for none
	restart  []*program         // services that have something new to load, in order
	held     map[*program]error // why a service may not be restarted
	turn     *turn              // nil: no other set waits for this one

	// The progress.
	folder   *livedir.Folder
	journal  *record.Journal // with what an earlier change has left; nil once this one is over
	own      *record.Journal // this change alone; nil until the journal is on the disk
	switched service.Moment  // 0: not known
	touched  []*program      // services that were restarted or reloaded
	doubts   []Doubt
}

// plan decides what will change, and refuses what would leave a service stopped.
func plan(ctx context.Context, f *found, back bool, t *turn) (c *change, err error) {
	c = &change{fresh: !back, turn: t}
	if links := outputLinks(f); len(links) > 0 {
		if c.links, err = missingLinks(f.site, links); err != nil {
			return nil, err
		}
	}
	old := f.current.files
	if back {
		err = c.planReturn(ctx, f)
	} else {
		old, err = c.planNew(ctx, f)
	}
	if err != nil {
		return nil, err
	}
	c.restart = slices.DeleteFunc(slices.Clone(f.programs), func(p *program) bool { return !mustRestart(ctx, f, c, p, old) })
	c.held, err = checkRestarts(ctx, f, c)
	return c, err
}

// planNew plans a new generation. It returns the files that this replaces.
func (c *change) planNew(ctx context.Context, f *found) (old []safefs.File, err error) {
	if err := checkNew(ctx, f); err != nil {
		return nil, err
	}
	if err := f.makeParent(); err != nil {
		return nil, err
	}
	if !f.adopts {
		old, err = filesToCarry(ctx, f)
	} else if c.adopted, err = readOriginal(f); err == nil {
		old = c.adopted.files
	}
	if err != nil {
		return nil, err
	}
	if c.next, err = compose(f, old); err != nil || len(f.dropIns) == 0 {
		return old, err
	}
	c.dropIns = slices.Clone(f.dropIns)
	if err := c.planAttestation(ctx, f); err != nil {
		return nil, err
	}
	c.settings, err = prepareSettings(f, c.dropIns, nil)
	return old, err
}

// planAttestation adds the attestation settings to the drop-ins. A contradiction is only logged,
// because it must not stop a renewal: see [Installer.CheckAttestation].
func (c *change) planAttestation(ctx context.Context, f *found) error {
	for i := range c.dropIns {
		drop := &c.dropIns[i]
		planned, err := planComponent(ctx, f, drop.Profile)
		if err != nil {
			return err
		}
		drop.Settings = slices.Concat(drop.Settings, planned.settings)
		if planned.newUUID {
			c.newUUID = drop
		}
		for _, finding := range planned.findings {
			f.site.Log.Warn("Keylime's configuration", "error", finding.Err, "hint", errhint.Of(finding.Err))
		}
	}
	return nil
}

// plannedSettings returns the settings in a component's drop-in after the change.
func (c *change) plannedSettings(component string) []keylime.Setting {
	for _, drop := range c.dropIns {
		if drop.Profile.Component == component {
			return drop.Settings
		}
	}
	return nil
}

// planReturn plans the return to an earlier generation, with its settings.
func (c *change) planReturn(ctx context.Context, f *found) (err error) {
	if c.next, err = previous(ctx, f); err != nil {
		return err
	}
	if c.dropIns, err = storedDropIns(f, c.next); err == nil {
		c.settings, err = prepareSettings(f, c.dropIns, configuredComponents(f))
	}
	return err
}

// apply puts the new files and settings in place. All that needs space is written before services
// see anything new. After an error everything is as before, except that an original stays adopted.
func (c *change) apply(ctx context.Context, f *found) error {
	announce := func(f *found) error { return c.announce(ctx, f) }
	if err := f.run(c.openFolder, c.store, c.stage, announce, c.switchFiles, c.switchSettings); err != nil {
		if c.folder != nil {
			defer c.folder.Close()
		}
		revertErr := revert(f, c)
		return errors.Join(err, revertErr)
	}
	c.switched = service.Now()
	f.site.Log.Info("set installed", "generation", c.next.number, "before", f.proven.number)
	return nil
}

// openFolder frees space, takes over what is at the set's path, and opens the real folder.
func (c *change) openFolder(f *found) error {
	err := c.prune(f, f.current)
	if err == nil {
		err = f.store.PruneRefused()
	}
	if err == nil && (f.oldLayout || f.original != nil && len(f.original.Outputs) > 0) {
		err = f.run(migrateFolder, migrateLinks)
	}
	if err == nil && c.adopted != nil {
		err = adoptFolder(f, c.adopted)
	}
	if err == nil {
		c.folder, err = livedir.Make(f.site.Root, f.site.Set.realFolder())
	}
	if err == nil && !f.site.Set.linked() && f.path != dirlink.Absent && len(f.current.lacks(c.next)) > 0 {
		err = adoptFiles(f, c)
	}
	return err
}

// prune removes generations that are not needed. It keeps the current and the proven one, each with
// its predecessor, the target of a return, and the original.
func (c *change) prune(f *found, current snapshot) error {
	keep := []int{f.original.ByHand()}
	if !c.fresh {
		keep = append(keep, c.next.number)
	}
	for _, number := range []int{current.number, f.proven.number} {
		older, err := f.store.Before(number)
		if err != nil {
			return err
		}
		keep = append(keep, number, older)
	}
	return f.store.Prune(keep...)
}

// store writes the new generation. It first records the ACLs of the files that are replaced, so
// that their successors get them, also in memory and after a boot.
func (c *change) store(f *found) error {
	if err := f.store.Remember(c.next.names()); err != nil {
		return err
	}
	if !c.fresh {
		return f.store.Admit(c.next.number) // it may be older than the ACLs
	}
	number, err := f.store.Next()
	if err != nil {
		return err
	}
	c.next.number = max(number, 1) // 0 is for the original
	return f.store.Write(c.next.number, c.next.files, c.dropIns...)
}

// stage writes the new files beside those that services read.
func (c *change) stage(f *found) error {
	if slices.ContainsFunc(f.programs, func(p *program) bool { return p.action == ActNone && p.address != "" }) {
		c.folder.CopyBackups() // the probe waits for a program that watches its files
	}
	return c.folder.Stage(f.layout(c.next), c.next.lacks(f.current))
}

// announce writes the journal. From here on another process can undo the change.
func (c *change) announce(ctx context.Context, f *found) error {
	if err := recordOriginal(ctx, f, c); err != nil {
		return err
	}
	own := record.Journal{
		Version: record.JournalVersion, From: f.proven.number, To: c.next.number, Adopted: record.None,
		LinkMade: f.site.Set.linked() && f.path == dirlink.Absent,
		Written:  record.WayBack(c.settings), Outputs: c.links, Services: profilesOf(c.active(f)),
	}
	if c.journal = new(own); f.journal != nil {
		c.journal.Continues(f.journal)
	}
	if err := writeJournal(f, c.journal); err != nil {
		return err
	}
	c.own = &own
	return nil
}

// active returns the services to restart, without those that stay stopped.
func (c *change) active(f *found) []*program {
	return slices.DeleteFunc(slices.Clone(c.restart), f.staysStopped)
}

// timeToRead is for programs that watch the folder. They begin to read while the files are being
// replaced, and may get old ones. The staged files are removed later, which makes them read again.
const timeToRead = 20 * time.Millisecond

// switchFiles replaces the files, and makes their generation the current one.
func (c *change) switchFiles(f *found) error {
	if err := c.folder.Turn(f.layout(c.next), c.next.lacks(f.current)); err != nil {
		return err
	}
	if !f.site.Set.linked() && !slices.ContainsFunc(f.programs, func(p *program) bool { return p.action != ActNone }) {
		time.Sleep(timeToRead)
	}
	if err := f.store.SwitchTo(c.next.number); err != nil || !c.own.LinkMade {
		return err
	}
	_, err := f.place().Link()
	return err
}

// switchSettings makes the links to CA bundles, and changes Keylime's configuration.
func (c *change) switchSettings(f *found) error {
	for _, link := range c.links {
		if err := makeLink(f.site, link); err != nil {
			return err
		}
	}
	if c.newUUID != nil { // first: with the registrar's address alone, the agent would register with the stock UUID
		if err := c.newUUID.WriteUUIDFile(f.parent); err != nil {
			return err
		}
	}
	for _, written := range c.settings {
		if err := written.Apply(f.parent); err != nil {
			return err
		}
	}
	return nil
}

// restartAll makes the services load the new files. Each is back before the next one stops.
func (c *change) restartAll(ctx context.Context, f *found) error {
	if err := checkReadable(ctx, f, c); err != nil {
		return explainOwner(f, err)
	}
	for _, p := range c.restart {
		touched, doubt, err := restart(ctx, f, c, p)
		if touched && !slices.Contains(c.touched, p) { // a resumed change has it already
			c.touched = append(c.touched, p)
		}
		if err != nil {
			return explainOwner(f, err)
		}
		if doubt != nil {
			c.doubts = append(c.doubts, reportDoubt(f, checkOutdated(ctx, f, c, p, *doubt)))
		}
	}
	if m := f.general; m != nil && m.item.Advice != "" && m.item.Service.Probe == "" && c.next.ours && !f.current.issued(m.item.Name) {
		c.doubts = append(c.doubts, reportDoubt(f, noProbe(m.item)))
	}
	return nil
}

// commit makes the new generation the proven one. Doubts about services that it did not concern stay.
func (c *change) commit(f *found) error {
	old, err := readDoubts(f)
	if err != nil { // replacing the record repairs it; failing here would fail every later renewal too
		f.site.Log.Warn("cannot read which services were not verified earlier", "error", err)
	}
	old = slices.DeleteFunc(old, func(d Doubt) bool {
		return !slices.ContainsFunc(f.programs, func(p *program) bool { return p.certificate == d.Certificate && !slices.Contains(c.restart, p) })
	})
	if err := writeDoubts(f, slices.Concat(c.doubts, old)); err != nil {
		return err
	}
	if err := c.endJournal(f); err != nil {
		return err // a rollback is still possible, and needs the hard links to the old files
	}
	return c.folder.Clear()
}

// endJournal removes the journal: the current generation is proven.
func (c *change) endJournal(f *found) error {
	err := writeJournal(f, nil)
	if err == nil {
		c.journal = nil
	}
	return err
}

// close ends the change. Unless it was rolled back, three generations stay: the new one, the one
// that was proven before, and the original.
func (c *change) close(f *found) error {
	current, err := f.store.Current()
	if err == nil && current == c.next.number {
		err = f.store.Prune(current, f.proven.number, f.original.ByHand())
	}
	if c.folder != nil {
		err = errors.Join(err, c.folder.Close())
	}
	return err
}

// reopen restores a postponed change from its journal.
func reopen(f *found) (c *change, err error) {
	c = &change{next: f.current, fresh: f.journal.Reload.Fresh, restart: f.programs, touched: f.programs, journal: new(*f.journal)}
	c.next.number, c.journal.Reload = f.journal.To, nil
	hasFolder := f.current.exists() // a first installation that is rolled back has none
	if err = f.rewind(); err == nil && hasFolder {
		c.folder, err = livedir.Make(f.site.Root, f.site.Set.realFolder())
	}
	return c, err
}
