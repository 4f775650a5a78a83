// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"fmt"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/util/x509util"
)

// errThrowaway means that a generation holds a throwaway certificate instead of an issued one.
var errThrowaway = errors.New("its certificate is a self-signed throwaway")

// InstallThrowaway replaces a certificate whose sealed key is unavailable with a self-signed one, so
// that its service can start. It restarts nothing, and leaves the CA files as they are. The set must
// have the General profile.
//
// The throwaway never counts as verified, so no rollback returns to it. The store keeps the replaced
// generation, and [Installer.Unseal] returns to that generation if its key becomes available again.
func (i *Installer) InstallThrowaway(ctx context.Context, items []Item) error {
	return i.runLocked(
		func(hs *hostState) error { return hs.prepare(ctx, items) },
		useThrowawayKeyPair,
		func(hs *hostState) error {
			c := &change{isNewGeneration: true}
			if _, err := c.planNewGeneration(ctx, hs); err != nil {
				return err
			}
			return c.switchWithoutRestart(ctx, hs)
		})
}

// useThrowawayKeyPair generates a throwaway key pair for the set's member, unless its real key is available.
func useThrowawayKeyPair(hs *hostState) error {
	m := hs.generalMember
	if m == nil || !hs.current.managed {
		return ErrNotInstalled
	}
	if _, err := hs.current.keyPair(m.item.Name); !errors.Is(err, ErrNoPlainKey) {
		return m.wrapError(errors.New("its key is not missing"))
	}
	chain, err := hs.current.chain(m.item.Name)
	if err != nil {
		return err
	}
	if m.caCerts, err = fileset.Certificates(hs.current.files, keylime.BundleFile); err != nil {
		return err
	}
	leaf, key, err := x509util.NewThrowaway(chain[0])
	if err != nil {
		return err
	}
	chain[0] = leaf // the intermediates stay, because the service may read them from a file of their own
	m.newKeyPair, err = keypair.Parse(x509util.EncodeCertificates(chain), key)
	return err
}

// leaveThrowaway returns from a throwaway to the generation that it has replaced, if the key of that
// generation can be unsealed. That happens if the host boots in its earlier state again.
func leaveThrowaway(ctx context.Context, hs *hostState, open Opener) (unsealed []string, err error) {
	replaced := hs.lastVerified
	if !replaced.managed || replaced.isThrowaway(hs.config.Set) || hasLostFiles(hs, replaced) {
		return nil, fmt.Errorf("certificate %s: %w", hs.config.Set.Name, errThrowaway)
	}
	if _, err := hs.store.Unseal(ctx, replaced.number, replaced.files, open); err != nil {
		return nil, err
	}
	if err := hs.checkDirectory(); err != nil {
		return nil, err
	}
	c := new(change)
	if c.next, err = hs.loadGeneration(replaced.number); err != nil {
		return nil, err
	}
	if err := c.switchWithoutRestart(ctx, hs); err != nil {
		return nil, err
	}
	return []string{hs.config.Set.Name}, nil
}

// switchWithoutRestart applies and commits a change that comes before the start of its service.
func (c *change) switchWithoutRestart(ctx context.Context, hs *hostState) error {
	if err := c.apply(ctx, hs); err != nil {
		return err
	}
	commitErr := c.commit(hs)
	closeErr := c.close(hs)
	return errors.Join(commitErr, closeErr)
}

// loadReplacedGeneration returns the generation that the current throwaway has replaced.
func loadReplacedGeneration(hs *hostState) (snapshot, error) {
	number, err := hs.store.Before(hs.current.number)
	if err != nil {
		return snapshot{}, err
	}
	replaced, err := hs.loadGeneration(number)
	if err != nil || !replaced.exists() { // only a rollback needs its files
		return hs.current, nil //nolint:nilerr // an error would block the renewal that replaces the throwaway
	}
	return replaced, nil
}

// isThrowaway reports whether s is a generation of the given set from [Installer.InstallThrowaway].
func (s snapshot) isThrowaway(set Set) bool {
	leaf := s.leaf(set.Name)
	return leaf != nil && x509util.IsThrowawaySerial(probe.Serial(leaf))
}
