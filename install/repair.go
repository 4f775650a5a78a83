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
	err = i.runLocked((*hostState).readInstalled, func(hs *hostState) (err error) {
		if err = hs.store.Remember(hs.current.liveNames()); err == nil {
			damage, err = findDamage(hs, true)
		}
		return err
	})
	return damage, err
}

// Unseal recovers from an interrupted installation, and puts the missing plain keys where their
// services read them. It first checks each against its certificate and that one's dates. It returns
// the certificates whose keys it has opened, and the errors of all others.
func (i *Installer) Unseal(ctx context.Context, open Opener) (unsealed []string, err error) {
	err = i.runLocked(func(hs *hostState) error {
		recoveryErr := hs.run((*hostState).readLocked, (*hostState).openParent, (*hostState).recoverIfNeeded) // its failure withholds no key
		err := hs.readInstalled()
		if err == nil {
			unsealed, err = hs.store.Unseal(ctx, hs.current.number, hs.current.files, open)
		}
		return errors.Join(recoveryErr, err)
	})
	return unsealed, err
}

// Revive starts the services that did not come back after a rollback, and returns why some still do
// not run. It removes the journal when all of them do.
func (i *Installer) Revive(ctx context.Context, items []Item) (errs []error) {
	err := i.runLocked((*hostState).readLocked, func(hs *hostState) error {
		if err := hs.resolveItems(ctx, withoutPEM(items)); err != nil {
			return err
		}
		for _, svc := range hs.services {
			if err := restartIfDown(ctx, hs, svc); err != nil {
				errs = append(errs, fmt.Errorf("%s did not come back: %w", svc.controller.Name(), err))
			}
		}
		if len(errs) > 0 || len(downServices(hs)) == 0 { // or the journal is of a later installation
			return nil
		}
		return writeJournal(hs, nil)
	})
	if err != nil {
		errs = append(errs, err)
	}
	return errs
}

func restartIfDown(ctx context.Context, hs *hostState, svc *managedService) error {
	if !slices.Contains(downServices(hs), svc.profile.Name) {
		return nil
	}
	status, err := service.StatusOf(ctx, svc.controller)
	if err == nil && (status.Activity == service.Stopped || status.Activity == service.Failed) {
		err = runServiceAction(ctx, hs.config, svc, svc.controller.Restart, false)
	}
	if err != nil {
		return err
	}
	return checkStaysUp(ctx, svc)
}
