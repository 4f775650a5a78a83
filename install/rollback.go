// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/install/internal/dirlink"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/install/service"
)

// rollBack makes the proven generation current again, restores the settings byte for byte, and
// brings the restarted services back. After a first installation it removes folder and settings.
// It goes on when ctx has ended.
func (c *change) rollBack(ctx context.Context, hs *hostState) error {
	ctx = context.WithoutCancel(ctx)
	verified, err := rollbackTarget(ctx, hs, c)
	if err == nil {
		err = hs.config.addDiskHint(switchBack(hs, c, verified, c.journal))
	}
	if err != nil {
		return fmt.Errorf("roll back: %w", err)
	}
	hs.config.Log.Warn("rolled back", "generation", verified.number, "from", c.next.number)
	if c.isNewGeneration {
		err = hs.store.Refuse(c.next.number)
	}
	pruneErr := c.prune(hs, verified) // also removes the new generation if Refuse has left it half done
	if err = errors.Join(err, pruneErr); err != nil {
		err = fmt.Errorf("roll back: %w", hs.config.addDiskHint(err))
	}
	return restoreServices(ctx, hs, c, verified, err)
}

// rollbackTarget returns the generation to roll back to, if its certificates can be served. One that
// was served until now can, even if it has expired.
func rollbackTarget(ctx context.Context, hs *hostState, c *change) (snapshot, error) {
	if c.journal == nil || hs.verified.number == c.next.number {
		return snapshot{}, fmt.Errorf("%w: no other set was ever proven", ErrNothingBetter)
	}
	if !hs.verified.exists() {
		return hs.verified, nil
	}
	var members []*member
	now := time.Now()
	for _, svc := range c.restarted {
		if svc.before.servedInstalled && now.After(svc.before.leaf.NotAfter) {
			now = svc.before.leaf.NotAfter
		}
		if hs.verified.managed {
			members = append(members, svc.members...)
		}
	}
	verified, err := prepareStoredGeneration(ctx, hs, hs.verified.number, members, now)
	if err == nil && len(members) == 0 && hasLostFiles(hs, verified) {
		err = fmt.Errorf("generation %d: %w", verified.number, ErrDamaged)
	}
	if err != nil {
		err = fmt.Errorf("%w: %w", ErrNothingBetter, err)
	}
	return verified, err
}

// switchBack undoes what a journal lists, and puts an earlier generation in place. The settings go
// first, so that the journal stays true until the end.
func switchBack(hs *hostState, c *change, target snapshot, j *record.Journal) error {
	if err := undoSettings(hs, j); err != nil {
		return err
	}
	switchErr := hs.store.SwitchTo(target.number)
	if current, err := hs.store.Current(); switchErr != nil && (err != nil || current != target.number) {
		return switchErr // if only the fsync has failed, the files have to follow
	}
	var fillErr error
	if hasLostFiles(hs, target) { // the backups are the files that services had
		fillErr = c.liveDir.Back()
	} else {
		fillErr = populateLiveDir(hs, c.liveDir, target, c.next)
	}
	if err := errors.Join(switchErr, fillErr); err != nil {
		return err
	}
	return unstage(hs, c, target)
}

// undoSettings undoes the settings and symlinks of a journal. Components and symlinks to CA bundles
// are independent, so all are tried. The set's symlink is removed only after all have succeeded,
// because the settings refer to it.
func undoSettings(hs *hostState, j *record.Journal) error {
	var errs []error
	for _, written := range slices.Backward(j.Written) {
		errs = append(errs, written.Undo(hs.parent))
	}
	errs = append(errs, removeLinks(hs.config, j.Outputs))
	if err := errors.Join(errs...); err != nil || !j.LinkMade {
		return err
	}
	if err := hs.setPath().RemoveIfLink(hs.config.Set.base()); err != nil {
		return err
	}
	return hs.parent.Sync()
}

// unstage removes the staged files, and the directory too if this change has created it.
func unstage(hs *hostState, c *change, current snapshot) error {
	if err := c.liveDir.Clear(); err != nil {
		return err
	}
	if current.exists() || hs.pathState != dirlink.Absent {
		return nil
	}
	return removeLiveDir(hs.config)
}

// restoreServices makes the restarted services load the proven generation. After any error the
// journal stays, and lists the services that did not come back: see [Installer.Revive].
func restoreServices(ctx context.Context, hs *hostState, c *change, verified snapshot, errs error) error {
	remaining := *c.journal
	remaining.Services = nil
	for _, svc := range c.restarted {
		if err := restoreService(ctx, hs, c, svc, verified); err != nil {
			remaining.Services = append(remaining.Services, svc.profile.Name)
			err = fmt.Errorf("roll back: %s did not come back: %w", svc.controller.Name(), err)
			errs = errors.Join(errs, err)
		}
	}
	if errs != nil {
		journalErr := writeJournal(hs, &remaining)
		return errors.Join(errs, journalErr)
	}
	if !verified.exists() {
		if err := writeOriginal(hs, hs.original); err != nil {
			return err
		}
	}
	return c.removeJournal(hs)
}

// restoreService brings one service back to how it was, and checks that. A service that did not run
// before is stopped.
func restoreService(ctx context.Context, hs *hostState, c *change, svc *managedService, verified snapshot) error {
	defer c.scheduler.yieldIfSlow(svc)()
	act, useReload := svc.controller.Restore, svc.action == ActReload && svc.before.wasRunning()
	if useReload {
		act = func(ctx context.Context) error { return svc.controller.Reload(ctx, svc.reload) }
	}
	err := runServiceAction(ctx, hs.config, svc, act, verified.managed && svc.before.wasRunning())
	if err != nil && useReload && !isReloadUnfinished(err) && svc.controller.Alive(ctx) == nil {
		err = nil // it refuses to reload but still runs: what it serves decides
	}
	switch {
	case err != nil || !svc.before.wasRunning():
		return err
	case svc.isGeneral() && svc.before.leaf != nil:
		return awaitPreviousCertificate(ctx, hs, c, svc, verified)
	case svc.isGeneral() || !verified.managed:
		return checkStaysUp(ctx, svc)
	case !verified.hasIssued(svc.certificate):
		return nil // nothing says what it has to serve
	}
	return checkHandshake(ctx, verified, svc).Err
}

// awaitPreviousCertificate waits until a service presents the certificate that it had, or one of the proven
// generation. If a reload does not achieve that, it tries a restart.
func awaitPreviousCertificate(ctx context.Context, hs *hostState, c *change, svc *managedService, verified snapshot) error {
	attempt := func(ctx context.Context) error {
		leaf, err := probe.Presented(ctx, svc.address, c.next.leaf(svc.certificate))
		if err != nil || leaf.Equal(svc.before.leaf) || verified.contains(leaf) {
			return err
		}
		return &probe.WrongLeafError{Served: probe.Serial(leaf), Installed: probe.Serial(svc.before.leaf)}
	}
	limits := probeTimeouts(ctx, hs, svc)
	if svc.action == ActReload && svc.before.status.Activity != service.Unknown && svc.controller.Startable(ctx, nil) == nil {
		err := awaitProbe(ctx, svc, limits, attempt)
		if err == nil {
			return nil
		}
		hs.config.Log.Warn("restarting a service that does not work again after a reload", "service", svc.controller.Name(), "error", err)
		if err := svc.controller.Restart(ctx); err != nil {
			return err
		}
	}
	limits[probe.Refused] = limits[probe.Mute] // there is nothing else to try
	return awaitProbe(ctx, svc, limits, attempt)
}

// revert undoes a change that failed before any service was restarted. It returns to the generation
// that was current, proven or not. If the disk refuses that, the journal stays.
func revert(hs *hostState, c *change) (err error) {
	if c.ownJournal != nil {
		err = switchBack(hs, c, hs.current, c.ownJournal)
	} else if c.liveDir != nil {
		err = unstage(hs, c, hs.current)
	}
	if err == nil && c.journal != nil {
		err = restoreRecords(hs)
	}
	if err != nil {
		return err
	}
	return c.prune(hs, hs.current)
}

// restoreRecords puts back the records that a change found, in the reverse order of announce: as
// long as the new journal exists, recovery needs the record of the original that goes with it.
func restoreRecords(hs *hostState) error {
	if err := writeJournal(hs, hs.journal); err != nil {
		return err
	}
	return writeOriginal(hs, hs.original)
}
