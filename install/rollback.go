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
func (c *change) rollBack(ctx context.Context, f *found) error {
	ctx = context.WithoutCancel(ctx)
	proven, err := judgeProven(ctx, f, c)
	if err == nil {
		err = f.site.explainDisk(switchBack(f, c, proven, c.journal))
	}
	if err != nil {
		return fmt.Errorf("roll back: %w", err)
	}
	f.site.Log.Warn("rolled back", "generation", proven.number, "from", c.next.number)
	if c.fresh {
		err = f.store.Refuse(c.next.number)
	}
	pruneErr := c.prune(f, proven) // also removes the new generation if Refuse has left it half done
	if err = errors.Join(err, pruneErr); err != nil {
		err = fmt.Errorf("roll back: %w", f.site.explainDisk(err))
	}
	return restoreServices(ctx, f, c, proven, err)
}

// judgeProven returns the generation to roll back to, if its certificates can be served. One that
// was served until now can, even if it has expired.
func judgeProven(ctx context.Context, f *found, c *change) (snapshot, error) {
	if c.journal == nil || f.proven.number == c.next.number {
		return snapshot{}, fmt.Errorf("%w: no other set was ever proven", ErrNothingBetter)
	}
	if !f.proven.exists() {
		return f.proven, nil
	}
	var members []*member
	now := time.Now()
	for _, p := range c.touched {
		if p.before.served && now.After(p.before.leaf.NotAfter) {
			now = p.before.leaf.NotAfter
		}
		if f.proven.ours {
			members = append(members, p.reads...)
		}
	}
	proven, err := judgeStored(ctx, f, f.proven.number, members, now)
	if err == nil && len(members) == 0 && hasLostFiles(f, proven) {
		err = fmt.Errorf("generation %d: %w", proven.number, ErrDamaged)
	}
	if err != nil {
		err = fmt.Errorf("%w: %w", ErrNothingBetter, err)
	}
	return proven, err
}

// switchBack undoes what a journal lists, and puts an earlier generation in place. The settings go
// first, so that the journal stays true until the end.
func switchBack(f *found, c *change, to snapshot, j *record.Journal) error {
	if err := undoSettings(f, j); err != nil {
		return err
	}
	failed := f.store.SwitchTo(to.number)
	if now, err := f.store.Current(); failed != nil && (err != nil || now != to.number) {
		return failed // if only the fsync has failed, the files have to follow
	}
	var fillErr error
	if hasLostFiles(f, to) { // the backups are the files that services had
		fillErr = c.folder.Back()
	} else {
		fillErr = fillFolder(f, c.folder, to, c.next)
	}
	if err := errors.Join(failed, fillErr); err != nil {
		return err
	}
	return unstage(f, c, to)
}

// undoSettings undoes the settings and symlinks of a journal. Components and symlinks to CA bundles
// are independent, so all are tried. The set's symlink is removed only after all have succeeded,
// because the settings refer to it.
func undoSettings(f *found, j *record.Journal) error {
	var errs []error
	for _, written := range slices.Backward(j.Written) {
		errs = append(errs, written.Undo(f.parent))
	}
	errs = append(errs, removeLinks(f.site, j.Outputs))
	if err := errors.Join(errs...); err != nil || !j.LinkMade {
		return err
	}
	if err := f.place().RemoveIfLink(f.site.Set.base()); err != nil {
		return err
	}
	return f.parent.Sync()
}

// unstage removes the staged files, and the directory too if this change has created it.
func unstage(f *found, c *change, current snapshot) error {
	if err := c.folder.Clear(); err != nil {
		return err
	}
	if current.exists() || f.path != dirlink.Absent {
		return nil
	}
	return removeFolder(f.site)
}

// restoreServices makes the restarted services load the proven generation. After any error the
// journal stays, and lists the services that did not come back: see [Installer.Revive].
func restoreServices(ctx context.Context, f *found, c *change, proven snapshot, failed error) error {
	left := *c.journal
	left.Services = nil
	for _, p := range c.touched {
		if err := restoreService(ctx, f, c, p, proven); err != nil {
			left.Services = append(left.Services, p.profile.Name)
			err = fmt.Errorf("roll back: %s did not come back: %w", p.controller.Name(), err)
			failed = errors.Join(failed, err)
		}
	}
	if failed != nil {
		journalErr := writeJournal(f, &left)
		return errors.Join(failed, journalErr)
	}
	if !proven.exists() {
		if err := writeOriginal(f, f.original); err != nil {
			return err
		}
	}
	return c.endJournal(f)
}

// restoreService brings one service back to how it was, and checks that. A service that did not run
// before is stopped.
func restoreService(ctx context.Context, f *found, c *change, p *program, proven snapshot) error {
	defer c.turn.lend(p)()
	act, reloads := p.controller.Restore, p.action == ActReload && p.before.ran()
	if reloads {
		act = func(ctx context.Context) error { return p.controller.Reload(ctx, p.how) }
	}
	err := bringUp(ctx, f.site, p, act, proven.ours && p.before.ran())
	if err != nil && reloads && !isUnfinished(err) && p.controller.Alive(ctx) == nil {
		err = nil // it refuses to reload but still runs: what it serves decides
	}
	switch {
	case err != nil || !p.before.ran():
		return err
	case p.general() && p.before.leaf != nil:
		return awaitOld(ctx, f, c, p, proven)
	case p.general() || !proven.ours:
		return staysUp(ctx, p)
	case !proven.issued(p.certificate):
		return nil // nothing says what it has to serve
	}
	return handshake(ctx, proven, p).Err
}

// awaitOld waits until a service presents the certificate that it had, or one of the proven
// generation. If a reload does not achieve that, it tries a restart.
func awaitOld(ctx context.Context, f *found, c *change, p *program, proven snapshot) error {
	ask := func(ctx context.Context) error {
		leaf, err := probe.Presented(ctx, p.address, c.next.leaf(p.certificate))
		if err != nil || leaf.Equal(p.before.leaf) || proven.contains(leaf) {
			return err
		}
		return &probe.WrongLeafError{Served: probe.Serial(leaf), Installed: probe.Serial(p.before.leaf)}
	}
	limits := waitLimits(ctx, f, p)
	if p.action == ActReload && p.before.status.Activity != service.Unknown && p.controller.Startable(ctx, nil) == nil {
		err := await(ctx, p, limits, ask)
		if err == nil {
			return nil
		}
		f.site.Log.Warn("restarting a service that does not work again after a reload", "service", p.controller.Name(), "error", err)
		if err := p.controller.Restart(ctx); err != nil {
			return err
		}
	}
	limits[probe.Refused] = limits[probe.Mute] // there is nothing else to try
	return await(ctx, p, limits, ask)
}

// revert undoes a change that failed before any service was restarted. It returns to the generation
// that was current, proven or not. If the disk refuses that, the journal stays.
func revert(f *found, c *change) (err error) {
	if c.own != nil {
		err = switchBack(f, c, f.current, c.own)
	} else if c.folder != nil {
		err = unstage(f, c, f.current)
	}
	if err == nil && c.journal != nil {
		err = restoreRecords(f)
	}
	if err != nil {
		return err
	}
	return c.prune(f, f.current)
}

// restoreRecords puts back the records that a change found, in the reverse order of announce: as
// long as the new journal exists, recovery needs the record of the original that goes with it.
func restoreRecords(f *found) error {
	if err := writeJournal(f, f.journal); err != nil {
		return err
	}
	return writeOriginal(f, f.original)
}
