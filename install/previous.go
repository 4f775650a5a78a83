// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// previousGeneration returns the generation that an [Order] with Back switches to. It
// returns ErrNoUsablePrevious if that generation is missing or cannot be served.
func previousGeneration(ctx context.Context, hs *hostState) (snap snapshot, err error) {
	number := hs.lastVerified.number
	if !hs.interruptedChangeUndone && number == hs.current.number {
		number, err = hs.store.Before(number)
	}
	switch {
	case err != nil:
		return snap, err
	case !hs.current.exists():
		return snap, fmt.Errorf("%w: %w", ErrNoUsablePrevious, ErrNotInstalled)
	case number == record.None:
		return snap, fmt.Errorf("%w: nothing was installed before generation %d", ErrNoUsablePrevious, hs.current.number)
	case hs.needsAdoption:
		return snap, errhint.Errorf(`run "omen-agent renew" to manage the directory again`, "%w: %s has been replaced by a regular directory", ErrNoUsablePrevious, hs.config.Set.Folder)
	}
	snap, err = prepareStoredGeneration(ctx, hs, number, hs.members, time.Now())
	// The original files may include key pairs that no item refers to.
	for _, file := range snap.files {
		if name, isKey := strings.CutSuffix(file.Name, ".key"); isKey && !snap.managed && err == nil {
			err = validateStoredKeyPair(snap, name, keylime.Profile{}, time.Now())
		}
	}
	if err != nil {
		return snap, fmt.Errorf("%w to generation %d: %w; generation %d stays installed", ErrNoUsablePrevious, number, err, hs.current.number)
	}
	return snap, hs.createParent()
}

// prepareStoredGeneration prepares a stored generation to become current again. It repairs modes
// and owners, unseals the keys, and validates the certificates of members with validateStoredKeyPair.
func prepareStoredGeneration(ctx context.Context, hs *hostState, number int, members []*member, now time.Time) (snap snapshot, err error) {
	damage, err := hs.store.Repair(number)
	if err != nil {
		return snap, err
	}
	if snap, err = hs.loadGeneration(number); err != nil {
		return snap, err
	}
	if snap.isThrowaway(hs.config.Set) {
		return snap, fmt.Errorf("generation %d: %w", number, errThrowaway)
	}
	_, unsealErr := hs.store.Unseal(ctx, number, snap.files, hs.config.Open)
	if unsealErr != nil {
		hs.config.Log.Warn("cannot unseal keys", "generation", number, "error", unsealErr)
	}
	if snap.files, err = hs.store.Read(number); err != nil {
		return snap, err
	}
	for _, m := range members {
		err = damageError(m.item.Name, damage)
		if err == nil || !snap.managed {
			err = validateStoredKeyPair(snap, m.item.Name, m.profile, now)
		}
		if errors.Is(err, ErrNoPlainKey) {
			err = errors.Join(err, unsealErr)
		}
		if err != nil {
			return snap, fmt.Errorf("generation %d: %w", number, err)
		}
	}
	return snap, nil
}

// validateStoredKeyPair validates the named certificate and its key, if snap contains them. For
// original files, it checks only that the key matches and that the certificate has not expired. For
// managed files, it also verifies the chain.
func validateStoredKeyPair(snap snapshot, name string, profile keylime.Profile, now time.Time) error {
	pair, ok, err := fileset.Pair(snap.files, name)
	switch {
	case err != nil || !ok:
		return err
	case now.After(pair.Leaf().NotAfter):
		return fmt.Errorf("its certificate %s expired at %s", name, termsafe.Time(pair.Leaf().NotAfter))
	case snap.managed:
		return fileset.VerifyChain(snap.files, pair, profile, keypair.ChainVerifier{}, now)
	}
	return nil
}
