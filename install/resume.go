// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"crypto/x509"
	"errors"
	"math"
	"time"

	"funlab.casa/omen/install/record"
	"funlab.casa/omen/install/service"
)

// A reload command may take hours, and is never killed. Its installation is postponed: the journal
// notes the command, the lock is released, and any process can finish the rest later.

// ErrReloading means that a set cannot change: the command that reloads its service still runs.
var ErrReloading = errors.New("its reload command still runs")

func isUnfinished(err error) bool { return errors.As(err, new(*service.UnfinishedError)) }

// postpone postpones the installation if err says that a reload command still runs. It returns any
// other error unchanged.
func (d *Delivery) postpone(f *found, c *change, err error) error {
	unfinished, is := errors.AsType[*service.UnfinishedError](err)
	if !is {
		return err
	}
	d.Reloading = &Reloading{Command: unfinished.Command, Since: unfinished.Since}
	f.site.Log.Info("a reload command takes long; the certificate is checked when it has ended", "command", unfinished.Command, "set", f.site.Set.Name)
	return noteReload(f, c, c.touched[len(c.touched)-1], *d.Reloading)
}

// AwaitReload waits until no reload command of the items runs, or ctx ends.
func (i *Installer) AwaitReload(ctx context.Context, items []Item) error {
	return awaitReload(ctx, i.site(), items, math.MaxInt64)
}

func awaitReload(ctx context.Context, s site, items []Item, most time.Duration) error {
	for _, item := range items {
		if err := (service.Reload{Command: item.Service.Reload}).Await(ctx, s.Root, most); err != nil {
			return err
		}
	}
	return nil
}

// Resume commits or rolls back a postponed delivery whose reload command has ended. The result says
// whether the command still runs; it is nil if nothing is postponed. Items need neither chain nor key.
func (i *Installer) Resume(ctx context.Context, items []Item, tell func(Stage)) (d *Delivery, err error) {
	err = i.locked(func(f *found) (err error) {
		d, err = resume(ctx, f, withoutBytes(items), tell)
		return err
	})
	return d, err
}

func resume(ctx context.Context, f *found, items []Item, tell func(Stage)) (*Delivery, error) {
	j, err := peekJournal(f.site)
	if reloadingIn(j) == nil {
		return nil, err
	}
	d := &Delivery{Generation: j.To, From: j.From, Stage: Restarting}
	if awaitReload(ctx, f.site, items, 0) != nil {
		d.Reloading = reloadingIn(j)
		return d, nil //nolint:nilerr // the delivery says so
	}
	if err := f.run((*found).readLocked, (*found).openParent, func(f *found) error { return f.lookUpForChange(ctx, items) }); err != nil {
		return nil, err
	}
	rolledBack := j.From == f.current.number
	if !rolledBack && !f.current.exists() || hasLostFiles(f, f.current) {
		j.Reload = nil // nothing is left to verify: the installation counts as interrupted, and a renewal follows
		return nil, writeJournal(f, j)
	}
	switch c, err := reopen(f); {
	case err != nil:
		return nil, err
	case rolledBack:
		err = restoreServices(ctx, f, c, f.proven, nil)
		d.RolledBack = err == nil
		err = d.postpone(f, c, err)
		closeErr := c.close(f)
		d.Err = errors.Join(err, closeErr)
	default:
		d.finish(ctx, f, c, tell)
	}
	return d, nil
}

func recallObservation(noted record.Before) observation {
	o := observation{status: service.Status{Activity: service.Activity(noted.Activity)}, silent: noted.Silent}
	if leaf, err := x509.ParseCertificate(noted.Leaf); err == nil {
		o.leaf, o.served = leaf, noted.Served
	}
	return o
}
