// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
)

// Change is an installation that its caller takes through the steps of [Deliver] one by one.
// Reload, Probe and RollBack are called in that order, Close always.
type Change struct {
	host   *hostState
	change *change
	lock   *Lock
}

// Install writes items as the next generation and makes it current. Services go on with what they
// have loaded until Reload. An item without chain and key is carried over, if it is installed.
//
// After an error the services' files are unchanged. Otherwise the change holds the lock until Close.
func (i *Installer) Install(ctx context.Context, items []Item) (*Change, error) {
	return beginStepwise(ctx, Order{Installer: i, Items: items})
}

// Return makes an earlier generation current again, with its settings: the proven one after an
// interrupted installation, else the previous one, and at last the original. Items need neither
// chain nor key. A generation that cannot be served is ErrNoReturn, and nothing has changed.
func (i *Installer) Return(ctx context.Context, items []Item) (*Change, error) {
	return beginStepwise(ctx, Order{Installer: i, Items: withoutPEM(items), Back: true})
}

func beginStepwise(ctx context.Context, order Order) (*Change, error) {
	hs := newHostState(order.Installer)
	lock, err := hs.config.lockSet()
	if err != nil {
		return nil, hs.config.addDiskHint(err)
	}
	c, err := beginChange(ctx, hs, order, nil)
	if err != nil {
		hs.close()
		return nil, errors.Join(hs.config.addDiskHint(err), lock.Close())
	}
	return &Change{hs, c, lock}, nil
}

// Generation returns the number of the generation that was made current.
func (c *Change) Generation() int { return c.change.next.number }

// Before returns the number of the generation that RollBack goes to, and whether there is one.
func (c *Change) Before() (int, bool) { return c.host.verified.number, c.host.verified.exists() }

// Services returns the profiles of the services that Reload restarts, in order.
func (c *Change) Services() []string { return profileNames(c.change.toRestart) }

// Reload makes the services load the new files. Each is back before the next one stops.
func (c *Change) Reload(ctx context.Context) error { return c.change.restartAll(ctx, c.host) }

// Probe checks every restarted service. If nothing is wrong, the generation is proven.
func (c *Change) Probe(ctx context.Context) error {
	if err := verifyServices(ctx, c.host, c.change); err != nil {
		return err
	}
	return c.change.commit(c.host)
}

// RollBack makes the proven generation current again, restores the settings byte for byte, and
// brings back the services that Reload has touched. It goes on when ctx has ended.
func (c *Change) RollBack(ctx context.Context) error { return c.change.rollBack(ctx, c.host) }

// Close removes the generations that are no longer needed, and releases the lock.
func (c *Change) Close() error {
	defer c.host.close()
	return errors.Join(c.change.close(c.host), c.lock.Close())
}
