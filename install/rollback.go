// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/internal/install/dirlink"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
)

// rollBack makes the last verified generation current again, restores the settings byte for byte,
// and brings the restarted services back. After a first installation, it removes the directory and
// the settings that the installation created. It continues even if ctx is canceled.
func (c *change) rollBack(ctx context.Context, hs *hostState) error {
	ctx = context.WithoutCancel(ctx)
	verified, err := rollbackTarget(ctx, hs, c)
	if err == nil {
		err = hs.config.addDiskHint(switchToEarlierGeneration(hs, c, verified, c.journal))
	}
	if err != nil {
		for _, svc := range c.restarted { // the new files stay, and may work
			startErr := startIfLeftDown(ctx, hs, svc)
			err = errors.Join(err, startErr)
		}
		return fmt.Errorf("roll back: %w", err)
	}
	hs.config.Log.Warn("rolled back", "generation", verified.number, "from", c.next.number)
	if c.isNewGeneration {
		err = hs.store.Refuse(c.next.number)
	}
	// Prune even if Refuse failed, to remove any remains of the new generation.
	pruneErr := c.prune(hs, verified)
	if err = errors.Join(err, pruneErr); err != nil {
		err = fmt.Errorf("roll back: %w", hs.config.addDiskHint(err))
	}
	return restoreServices(ctx, hs, c, verified, err)
}

// rollbackTarget returns the generation to roll back to, or ErrRollbackImpossible if its
// certificates cannot be served. A certificate that was being served right before the change is
// accepted even if it has expired.
func rollbackTarget(ctx context.Context, hs *hostState, c *change) (snapshot, error) {
	if c.journal == nil || hs.lastVerified.number == c.next.number {
		return snapshot{}, fmt.Errorf("%w: no earlier generation was verified", ErrRollbackImpossible)
	}
	if !hs.lastVerified.exists() {
		return hs.lastVerified, nil
	}
	var members []*member
	now := time.Now()
	for _, svc := range c.restarted {
		if svc.initialState.servedInstalled && now.After(svc.initialState.leaf.NotAfter) {
			now = svc.initialState.leaf.NotAfter
		}
		if hs.lastVerified.managed {
			members = append(members, svc.members...)
		}
	}
	verified, err := prepareStoredGeneration(ctx, hs, hs.lastVerified.number, members, now)
	if err == nil && len(members) == 0 && hasLostFiles(hs, verified) {
		err = fmt.Errorf("generation %d: %w", verified.number, ErrDamaged)
	}
	if err != nil {
		err = fmt.Errorf("%w: %w", ErrRollbackImpossible, err)
	}
	return verified, err
}

// switchToEarlierGeneration undoes the changes listed in j, and switches to an earlier generation. It undoes the
// settings first, so that the earlier generation never becomes current with the new settings. That
// keeps the journal accurate at every point.
func switchToEarlierGeneration(hs *hostState, c *change, target snapshot, j *record.Journal) error {
	if err := undoSettings(hs, j); err != nil {
		return err
	}
	switchErr := hs.store.SwitchTo(target.number)
	if current, err := hs.store.Current(); switchErr != nil && (err != nil || current != target.number) {
		// The "current" symlink was not switched. If only its fsync had failed, the rollback would
		// have to continue, so that the live files match the symlink.
		return switchErr
	}
	var populateErr error
	// If the stored copy is damaged, restore the backups of the files that services were using.
	if hasLostFiles(hs, target) {
		populateErr = restoreBackups(hs, c.liveDir, c.next)
	} else {
		populateErr = rollBackLiveDir(hs, c.liveDir, target, c.next)
	}
	if err := errors.Join(switchErr, populateErr); err != nil {
		return err
	}
	return removeStagedFiles(hs, c, target)
}

// undoSettings reverts the settings and symlinks that a journal lists. The components and the
// symlinks to CA bundles are independent, so it tries all of them even if one fails. It removes the
// certificate set's symlink only after all have succeeded, because the settings refer to that
// symlink.
func undoSettings(hs *hostState, j *record.Journal) error {
	var errs []error
	for _, written := range slices.Backward(j.Written) {
		errs = append(errs, written.Undo(hs.parent))
	}
	errs = append(errs, removeLinks(hs.config, j.Outputs))
	if err := errors.Join(errs...); err != nil || !j.LinkMade {
		return err
	}
	if err := hs.location().RemoveIfLink(hs.config.Set.base()); err != nil {
		return err
	}
	return hs.parent.Sync()
}

// removeStagedFiles removes the staged files. It also removes the live directory if this change created it.
func removeStagedFiles(hs *hostState, c *change, current snapshot) error {
	if err := c.liveDir.Clear(); err != nil {
		return err
	}
	if current.exists() || hs.pathState != dirlink.Absent {
		return nil
	}
	return removeLiveDir(hs.config)
}

// restoreServices makes the restarted services load the last verified generation, and then removes
// the journal. It keeps the journal if a service fails or if errs already holds an error. The
// journal then lists the failed services for [Installer.RestartDownServices].
func restoreServices(ctx context.Context, hs *hostState, c *change, verified snapshot, errs error) error {
	remaining := *c.journal
	remaining.Services = nil
	for _, svc := range c.restarted {
		switch err := restoreService(ctx, hs, c, svc, verified); {
		case probe.Classify(err) == probe.WrongCertificate:
			err = fmt.Errorf("roll back: %s has not loaded its previous certificate: %w", svc.label(), err)
			errs = errors.Join(errs, err)
		case err != nil:
			remaining.Services = append(remaining.Services, svc.profile.Name)
			err = fmt.Errorf("roll back: %s did not start again: %w", svc.label(), err)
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

// restoreService returns one service to its state before the change, and verifies the result. It
// stops a service that was not running before.
func restoreService(ctx context.Context, hs *hostState, c *change, svc *managedService, verified snapshot) error {
	reclaim := c.scheduler.yieldIfSlow(svc)
	defer reclaim()
	act := svc.controller.Restore
	useReload := svc.action == ActReload && svc.initialState.wasRunning()
	if useReload {
		act = func(ctx context.Context) error { return svc.controller.Reload(ctx, svc.reload) }
	}
	err := runServiceAction(ctx, hs.config, svc, act, verified.managed && svc.initialState.wasRunning())
	if isReloadUnfinished(err) {
		return err
	}
	if err := startIfLeftDown(ctx, hs, svc); err != nil {
		return err
	}
	if err != nil && useReload && svc.controller.Alive(ctx) == nil {
		// The reload failed, but the service is still running. The checks below determine whether
		// it was restored.
		err = nil
	}
	switch {
	case err != nil || !svc.initialState.wasRunning():
		return err
	case svc.isGeneral() && svc.initialState.leaf != nil:
		return awaitPreviousCertificate(ctx, hs, c, svc, verified)
	case svc.isGeneral() || !verified.managed:
		return checkStaysUp(ctx, svc)
	case !verified.hasManagedCert(svc.certName):
		return nil // the restored generation has no certificate to check for
	}
	return checkHandshake(ctx, verified, svc).Err
}

// awaitPreviousCertificate waits until svc presents the certificate that it had before the change,
// or one from the last verified generation. It restarts a service that no longer works after a reload.
func awaitPreviousCertificate(ctx context.Context, hs *hostState, c *change, svc *managedService, verified snapshot) error {
	// Before a first installation, the service was observed under the new certificate's names.
	names := requestableNames(verified.leaf(svc.certName), svc.initialState.leaf, c.next.leaf(svc.certName))
	isPrevious := func(leaf *x509.Certificate) bool {
		return leaf.Equal(svc.initialState.leaf) || verified.containsLeaf(leaf)
	}
	attempt := func(ctx context.Context) error {
		leaf, err := findPresented(ctx, svc.address, names, isPrevious)
		if err != nil || isPrevious(leaf) {
			return err
		}
		return &probe.WrongLeafError{Served: probe.Serial(leaf), Installed: probe.Serial(svc.initialState.leaf)}
	}
	limits := rollbackTimeouts(ctx, hs, svc, verified)
	if svc.action == ActReload && svc.initialState.status.Activity != service.Unknown && svc.controller.Startable(ctx, nil) == nil {
		err := awaitProbe(ctx, svc, limits, attempt)
		if err == nil {
			return nil
		}
		if probe.Classify(err) == probe.WrongCertificate && probe.Classify(checkServed(ctx, c.next, svc)) != probe.HandshakeFailed {
			return err // the service still works, and whatever defeats its reload could also keep it from starting
		}
		hs.config.Log.Warn("restarting a service that did not recover after a reload", "service", svc.controller.Name(), "error", err)
		if err := svc.controller.Restart(ctx); err != nil {
			return err
		}
	}
	// This is the last resort, so tolerate rejected handshakes for longer.
	limits[probe.HandshakeFailed] = min(limits[probe.Unresponsive], limits[probe.WrongCertificate])
	return awaitProbe(ctx, svc, limits, attempt)
}

// rollbackTimeouts is like probeTimeouts, but allows no extra time for a published port once a first installation
// is undone. The service may then have no certificate to load.
func rollbackTimeouts(ctx context.Context, hs *hostState, svc *managedService, verified snapshot) map[probe.Outcome]time.Duration {
	limits := probeTimeouts(ctx, hs, svc)
	if !verified.hasManagedCert(svc.certName) {
		limits[probe.Unresponsive] = min(limits[probe.Unresponsive], limits[probe.WrongCertificate])
	}
	return limits
}

// revert undoes a change that failed before any service was restarted. It returns to the generation
// that was current before, whether or not that one was verified. If the revert itself fails, the
// journal stays.
func revert(hs *hostState, c *change) (err error) {
	if c.ownJournal != nil {
		err = switchToEarlierGeneration(hs, c, hs.current, c.ownJournal)
	} else if c.liveDir != nil {
		err = removeStagedFiles(hs, c, hs.current)
	}
	if err == nil && c.journal != nil {
		err = restoreRecords(hs)
	}
	if err != nil {
		return err
	}
	return c.prune(hs, hs.current)
}

// restoreRecords restores the journal and the [record.Original] to their contents before the
// change. It writes them in the reverse order of beginJournal, because recovery needs the new
// [record.Original] for as long as the new journal exists.
func restoreRecords(hs *hostState) error {
	if err := writeJournal(hs, hs.journal); err != nil {
		return err
	}
	return writeOriginal(hs, hs.original)
}
