// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
)

// Change is an installation whose caller runs the steps of [Deliver] individually. The caller calls
// Reload, then Probe, and RollBack if either of them fails. It must always call Close.
type Change struct {
	host   *hostState
	change *change
	lock   *Lock
}

// Install writes items as a new generation and makes it current. Services keep using the files that
// they have loaded until [Change.Reload] is called. An item without a chain and a key is carried
// over if it is already installed. A stopped Keylime component that has no item gets its original
// files and settings back.
//
// If Install returns an error, the files that services read are unchanged. Otherwise the returned
// Change holds the install lock until it is closed.
func (i *Installer) Install(ctx context.Context, items []Item) (*Change, error) {
	return lockAndBeginChange(ctx, Order{Installer: i, Items: items})
}

// InstallPrevious makes an earlier generation current again, together with its settings. After an
// interrupted installation, that is the last verified generation. Otherwise it is the generation
// before the current one, so that repeated calls end at the original files. The items do not need a
// chain or a key.
//
// If the generation cannot be served, InstallPrevious returns ErrNoUsablePrevious and changes
// nothing.
func (i *Installer) InstallPrevious(ctx context.Context, items []Item) (*Change, error) {
	return lockAndBeginChange(ctx, Order{Installer: i, Items: withoutPEM(items), Back: true})
}

// lockAndBeginChange takes the install lock and begins the change that order describes. The
// returned Change holds the lock until it is closed.
func lockAndBeginChange(ctx context.Context, order Order) (*Change, error) {
	hs := newHostState(order.Installer)
	lock, err := hs.config.lockSet()
	if err != nil {
		return nil, hs.config.addDiskHint(err)
	}
	c, err := beginChange(ctx, hs, order, nil)
	if err != nil {
		hs.close()
		err = hs.config.addDiskHint(err)
		return nil, errors.Join(err, lock.Close())
	}
	return &Change{host: hs, change: c, lock: lock}, nil
}

// Generation returns the number of the generation that was made current.
func (c *Change) Generation() int { return c.change.next.number }

// Before returns the number of the generation that RollBack would restore, and reports whether
// there is one.
func (c *Change) Before() (int, bool) {
	return c.host.lastVerified.number, c.host.lastVerified.exists()
}

// Services returns the profiles of the services that Reload restarts, in order.
func (c *Change) Services() []string { return profileNames(c.change.toRestart) }

// Reload makes the services load the new files, one at a time. Each service is running again before
// the next one is stopped.
func (c *Change) Reload(ctx context.Context) error { return c.change.restartAll(ctx, c.host) }

// Probe checks every restarted service. If all checks pass, it commits the generation as verified.
func (c *Change) Probe(ctx context.Context) error {
	if err := verifyServices(ctx, c.host, c.change); err != nil {
		return err
	}
	return c.change.commit(c.host)
}

// RollBack makes the last verified generation current again, restores the settings byte for byte,
// and brings back the services that Reload restarted. It continues even if ctx is canceled.
func (c *Change) RollBack(ctx context.Context) error { return c.change.rollBack(ctx, c.host) }

// Close removes the generations that are no longer needed, and releases the install lock.
func (c *Change) Close() error {
	defer c.host.close()
	err := c.change.close(c.host)
	return errors.Join(err, c.lock.Close())
}
