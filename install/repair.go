// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"funlab.casa/omen/install/service"
)

// Repair restores the modes and owners of the current generation, records its ACLs, and returns all
// damage. What is not mended needs new certificates, or Unseal. Nothing installed is no damage.
func (i *Installer) Repair() (damage []Damage, err error) {
	if s, err := i.State(nil); errors.Is(err, ErrNotInstalled) || err == nil && !s.NeedsRepair {
		return nil, nil // without the lock, so that a sound set never keeps an installation out
	}
	err = i.locked((*found).readInstalled, func(f *found) (err error) {
		if err = f.store.Remember(f.current.names()); err == nil {
			damage, err = findDamage(f, true)
		}
		return err
	})
	return damage, err
}

// Unseal recovers from an interrupted installation, and puts the missing plain keys where their
// services read them. It first checks each against its certificate and that one's dates. It returns
// the certificates whose keys it has opened, and the errors of all others.
func (i *Installer) Unseal(ctx context.Context, open Opener) (opened []string, err error) {
	err = i.locked(func(f *found) error {
		recovery := f.run((*found).readLocked, (*found).openParent, (*found).recoverIfNeeded) // its failure withholds no key
		err := f.readInstalled()
		if err == nil {
			opened, err = f.store.Unseal(ctx, f.current.number, f.current.files, open)
		}
		return errors.Join(recovery, err)
	})
	return opened, err
}

// Revive starts the services that did not come back after a rollback, and returns why some still do
// not run. It removes the journal when all of them do.
func (i *Installer) Revive(ctx context.Context, items []Item) (errs []error) {
	err := i.locked((*found).readLocked, func(f *found) error {
		if err := f.lookUp(ctx, withoutBytes(items)); err != nil {
			return err
		}
		for _, p := range f.programs {
			if err := revive(ctx, f, p); err != nil {
				errs = append(errs, fmt.Errorf("%s did not come back: %w", p.controller.Name(), err))
			}
		}
		if len(errs) > 0 || len(down(f)) == 0 { // or the journal is of a later installation
			return nil
		}
		return writeJournal(f, nil)
	})
	if err != nil {
		errs = append(errs, err)
	}
	return errs
}

func revive(ctx context.Context, f *found, p *program) error {
	if !slices.Contains(down(f), p.profile.Name) {
		return nil
	}
	status, err := service.StatusOf(ctx, p.controller)
	if err == nil && (status.Activity == service.Stopped || status.Activity == service.Failed) {
		err = bringUp(ctx, f.site, p, p.controller.Restart, false)
	}
	if err != nil {
		return err
	}
	return staysUp(ctx, p)
}
