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
	next            snapshot
	isNewGeneration bool                      // next is a new generation, not an earlier one
	adopted         *originalFiles            // the folder that Keylime's symlink replaces; nil for none
	links           []record.Link             // to CA bundles, still to be made
	dropIns         []keylime.DropIn          // Keylime's settings that go with next
	settings        []keylime.Written         // what they change in its configuration
	newUUID         *keylime.DropIn           // of an agent that gets its UUID from the EK now; nil for none
	toRestart       []*managedService         // services that have something new to load, in order
	restartBlocked  map[*managedService]error // why a service may not be restarted
	scheduler       *restartScheduler         // nil: no other set waits for this one

	// The progress.
	liveDir    *livedir.Folder
	journal    *record.Journal   // with what an earlier change has left; nil once this one is over
	ownJournal *record.Journal   // this change alone; nil until the journal is on the disk
	switchedAt service.Moment    // 0: not known
	restarted  []*managedService // services that were restarted or reloaded
	unverified []Doubt
}

// planChange decides what will change, and refuses what would leave a service stopped.
func planChange(ctx context.Context, hs *hostState, toPrevious bool, scheduler *restartScheduler) (c *change, err error) {
	c = &change{isNewGeneration: !toPrevious, scheduler: scheduler}
	if links := outputLinks(hs); len(links) > 0 {
		if c.links, err = missingLinks(hs.config, links); err != nil {
			return nil, err
		}
	}
	old := hs.current.files
	if toPrevious {
		err = c.planPreviousGeneration(ctx, hs)
	} else {
		old, err = c.planNewGeneration(ctx, hs)
	}
	if err != nil {
		return nil, err
	}
	c.toRestart = slices.DeleteFunc(slices.Clone(hs.services), func(svc *managedService) bool { return !mustRestart(ctx, hs, c, svc, old) })
	c.restartBlocked, err = checkRestarts(ctx, hs, c)
	return c, err
}

// planNewGeneration plans a new generation. It returns the files that this replaces.
func (c *change) planNewGeneration(ctx context.Context, hs *hostState) (old []safefs.File, err error) {
	if err := checkNewGeneration(ctx, hs); err != nil {
		return nil, err
	}
	if err := hs.createParent(); err != nil {
		return nil, err
	}
	if !hs.needsAdoption {
		old, err = filesToCarryOver(ctx, hs)
	} else if c.adopted, err = readOriginalDir(hs); err == nil {
		old = c.adopted.files
	}
	if err != nil {
		return nil, err
	}
	if c.next, err = composeGeneration(hs, old); err != nil || len(hs.dropIns) == 0 {
		return old, err
	}
	c.dropIns = slices.Clone(hs.dropIns)
	if err := c.planAttestation(ctx, hs); err != nil {
		return nil, err
	}
	c.settings, err = prepareSettings(hs, c.dropIns, nil)
	return old, err
}

// planAttestation adds the attestation settings to the drop-ins. A contradiction is only logged,
// because it must not stop a renewal: see [Installer.CheckAttestation].
func (c *change) planAttestation(ctx context.Context, hs *hostState) error {
	for i := range c.dropIns {
		dropIn := &c.dropIns[i]
		planned, err := planComponent(ctx, hs, dropIn.Profile)
		if err != nil {
			return err
		}
		dropIn.Settings = slices.Concat(dropIn.Settings, planned.settings)
		if planned.newUUID {
			c.newUUID = dropIn
		}
		for _, finding := range planned.findings {
			hs.config.Log.Warn("Keylime's configuration", "error", finding.Err, "hint", errhint.Of(finding.Err))
		}
	}
	return nil
}

// plannedSettings returns the settings in a component's drop-in after the change.
func (c *change) plannedSettings(component string) []keylime.Setting {
	for _, dropIn := range c.dropIns {
		if dropIn.Profile.Component == component {
			return dropIn.Settings
		}
	}
	return nil
}

// planPreviousGeneration plans the return to an earlier generation, with its settings.
func (c *change) planPreviousGeneration(ctx context.Context, hs *hostState) (err error) {
	if c.next, err = previousGeneration(ctx, hs); err != nil {
		return err
	}
	if c.dropIns, err = storedDropIns(hs, c.next); err == nil {
		c.settings, err = prepareSettings(hs, c.dropIns, configuredComponents(hs))
	}
	return err
}

// apply puts the new files and settings in place. All that needs space is written before services
// see anything new. After an error everything is as before, except that an original stays adopted.
func (c *change) apply(ctx context.Context, hs *hostState) error {
	announce := func(hs *hostState) error { return c.beginJournal(ctx, hs) }
	if err := hs.run(c.prepareLiveDir, c.storeGeneration, c.stageFiles, announce, c.switchFiles, c.applySettings); err != nil {
		if c.liveDir != nil {
			defer c.liveDir.Close()
		}
		revertErr := revert(hs, c)
		return errors.Join(err, revertErr)
	}
	c.switchedAt = service.Now()
	hs.config.Log.Info("set installed", "generation", c.next.number, "before", hs.verified.number)
	return nil
}

// prepareLiveDir frees space, takes over what is at the set's path, and opens the real folder.
func (c *change) prepareLiveDir(hs *hostState) error {
	err := c.prune(hs, hs.current)
	if err == nil {
		err = hs.store.PruneRefused()
	}
	if err == nil && (hs.legacyLayout || hs.original != nil && len(hs.original.Outputs) > 0) {
		err = hs.run(migrateLiveDir, migrateLinks)
	}
	if err == nil && c.adopted != nil {
		err = adoptKeylimeDir(hs, c.adopted)
	}
	if err == nil {
		c.liveDir, err = livedir.Make(hs.config.Root, hs.config.Set.liveDir())
	}
	if err == nil && !hs.config.Set.usesSymlink() && hs.pathState != dirlink.Absent && len(hs.current.obsoleteNames(c.next)) > 0 {
		err = adoptFiles(hs, c)
	}
	return err
}

// prune removes generations that are not needed. It keeps the current and the proven one, each with
// its predecessor, the target of a return, and the original.
func (c *change) prune(hs *hostState, current snapshot) error {
	keep := []int{hs.original.ByHand()}
	if !c.isNewGeneration {
		keep = append(keep, c.next.number)
	}
	for _, number := range []int{current.number, hs.verified.number} {
		older, err := hs.store.Before(number)
		if err != nil {
			return err
		}
		keep = append(keep, number, older)
	}
	return hs.store.Prune(keep...)
}

// storeGeneration writes the new generation. It first records the ACLs of the files that are replaced, so
// that their successors get them, also in memory and after a boot.
func (c *change) storeGeneration(hs *hostState) error {
	if err := hs.store.Remember(c.next.liveNames()); err != nil {
		return err
	}
	if !c.isNewGeneration {
		return hs.store.Admit(c.next.number) // it may be older than the ACLs
	}
	number, err := hs.store.Next()
	if err != nil {
		return err
	}
	c.next.number = max(number, 1) // 0 is for the original
	return hs.store.Write(c.next.number, c.next.files, c.dropIns...)
}

// stageFiles writes the new files beside those that services read.
func (c *change) stageFiles(hs *hostState) error {
	if slices.ContainsFunc(hs.services, func(svc *managedService) bool { return svc.action == ActNone && svc.address != "" }) {
		c.liveDir.CopyBackups() // the probe waits for a program that watches its files
	}
	return c.liveDir.Stage(hs.liveFiles(c.next), c.next.obsoleteNames(hs.current))
}

// beginJournal writes the journal. From here on another process can undo the change.
func (c *change) beginJournal(ctx context.Context, hs *hostState) error {
	if err := recordOriginal(ctx, hs, c); err != nil {
		return err
	}
	entry := record.Journal{
		Version: record.JournalVersion, From: hs.verified.number, To: c.next.number, Adopted: record.None,
		LinkMade: hs.config.Set.usesSymlink() && hs.pathState == dirlink.Absent,
		Written:  record.WayBack(c.settings), Outputs: c.links, Services: profileNames(c.activeServices(hs)),
	}
	if c.journal = new(entry); hs.journal != nil {
		c.journal.Continues(hs.journal)
	}
	if err := writeJournal(hs, c.journal); err != nil {
		return err
	}
	c.ownJournal = &entry
	return nil
}

// activeServices returns the services to restart, without those that stay stopped.
func (c *change) activeServices(hs *hostState) []*managedService {
	return slices.DeleteFunc(slices.Clone(c.toRestart), hs.staysStopped)
}

// watcherDelay is for programs that watch the folder. They begin to read while the files are being
// replaced, and may get old ones. The staged files are removed later, which makes them read again.
const watcherDelay = 20 * time.Millisecond

// switchFiles replaces the files, and makes their generation the current one.
func (c *change) switchFiles(hs *hostState) error {
	if err := c.liveDir.Turn(hs.liveFiles(c.next), c.next.obsoleteNames(hs.current)); err != nil {
		return err
	}
	if !hs.config.Set.usesSymlink() && !slices.ContainsFunc(hs.services, func(svc *managedService) bool { return svc.action != ActNone }) {
		time.Sleep(watcherDelay)
	}
	if err := hs.store.SwitchTo(c.next.number); err != nil || !c.ownJournal.LinkMade {
		return err
	}
	_, err := hs.setPath().Link()
	return err
}

// applySettings makes the links to CA bundles, and changes Keylime's configuration.
func (c *change) applySettings(hs *hostState) error {
	for _, link := range c.links {
		if err := createLink(hs.config, link); err != nil {
			return err
		}
	}
	if c.newUUID != nil { // first: with the registrar's address alone, the agent would register with the stock UUID
		if err := c.newUUID.WriteUUIDFile(hs.parent); err != nil {
			return err
		}
	}
	for _, written := range c.settings {
		if err := written.Apply(hs.parent); err != nil {
			return err
		}
	}
	return nil
}

// restartAll makes the services load the new files. Each is back before the next one stops.
func (c *change) restartAll(ctx context.Context, hs *hostState) error {
	if err := checkReadable(ctx, hs, c); err != nil {
		return addOwnerHint(hs, err)
	}
	for _, svc := range c.toRestart {
		touched, unverified, err := restartService(ctx, hs, c, svc)
		if touched && !slices.Contains(c.restarted, svc) { // a resumed change has it already
			c.restarted = append(c.restarted, svc)
		}
		if err != nil {
			return addOwnerHint(hs, err)
		}
		if unverified != nil {
			c.unverified = append(c.unverified, logUnverified(hs, checkOutdated(ctx, hs, c, svc, *unverified)))
		}
	}
	if m := hs.general; m != nil && m.item.Advice != "" && m.item.Service.Probe == "" && c.next.managed && !hs.current.hasIssued(m.item.Name) {
		c.unverified = append(c.unverified, logUnverified(hs, unverifiedNoProbe(m.item)))
	}
	return nil
}

// commit makes the new generation the proven one. Doubts about services that it did not concern stay.
func (c *change) commit(hs *hostState) error {
	earlier, err := readUnverified(hs)
	if err != nil { // replacing the record repairs it; failing here would fail every later renewal too
		hs.config.Log.Warn("cannot read which services were not verified earlier", "error", err)
	}
	earlier = slices.DeleteFunc(earlier, func(u Doubt) bool {
		return !slices.ContainsFunc(hs.services, func(svc *managedService) bool {
			return svc.certificate == u.Certificate && !slices.Contains(c.toRestart, svc)
		})
	})
	if err := writeUnverified(hs, slices.Concat(c.unverified, earlier)); err != nil {
		return err
	}
	if err := c.removeJournal(hs); err != nil {
		return err // a rollback is still possible, and needs the hard links to the old files
	}
	return c.liveDir.Clear()
}

// removeJournal removes the journal: the current generation is proven.
func (c *change) removeJournal(hs *hostState) error {
	err := writeJournal(hs, nil)
	if err == nil {
		c.journal = nil
	}
	return err
}

// close ends the change. Unless it was rolled back, three generations stay: the new one, the one
// that was proven before, and the original.
func (c *change) close(hs *hostState) error {
	current, err := hs.store.Current()
	if err == nil && current == c.next.number {
		err = hs.store.Prune(current, hs.verified.number, hs.original.ByHand())
	}
	if c.liveDir != nil {
		err = errors.Join(err, c.liveDir.Close())
	}
	return err
}

// resumeChange restores a postponed change from its journal.
func resumeChange(hs *hostState) (c *change, err error) {
	c = &change{next: hs.current, isNewGeneration: hs.journal.Reload.Fresh, toRestart: hs.services, restarted: hs.services, journal: new(*hs.journal)}
	c.next.number, c.journal.Reload = hs.journal.To, nil
	hasFolder := hs.current.exists() // a first installation that is rolled back has none
	if err = hs.restoreFromJournal(); err == nil && hasFolder {
		c.liveDir, err = livedir.Make(hs.config.Root, hs.config.Set.liveDir())
	}
	return c, err
}
