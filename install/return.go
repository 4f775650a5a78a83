// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/errhint"
)

// previous returns the generation that [Installer.Return] goes to, if it can be served.
func previous(ctx context.Context, f *found) (s snapshot, err error) {
	number := f.proven.number
	if !f.undone && number == f.current.number {
		number, err = f.store.Before(number)
	}
	switch {
	case err != nil:
		return s, err
	case !f.current.exists():
		return s, fmt.Errorf("%w: %w", ErrNoReturn, ErrNotInstalled)
	case number == record.None:
		return s, errhint.Errorf("omen-agent uninstall puts this host back as it was found", "%w: there is no set before generation %d", ErrNoReturn, f.current.number)
	case f.adopts:
		return s, errhint.Errorf("omen-agent renew takes it over", "%w: %s is a folder again", ErrNoReturn, f.site.Set.Folder)
	}
	s, err = judgeStored(ctx, f, number, f.members, time.Now())
	for _, file := range s.files { // the original may have pairs that no item names
		if name, isKey := strings.CutSuffix(file.Name, ".key"); isKey && !s.ours && err == nil {
			err = judgeStoredPair(s, name, keylime.Profile{}, time.Now())
		}
	}
	if err != nil {
		return s, fmt.Errorf("%w to generation %d: %w; generation %d stays", ErrNoReturn, number, err, f.current.number)
	}
	return s, f.makeParent()
}

// judgeStored prepares a stored generation to be current again: it repairs modes and owners, unseals
// the keys, and judges the members' certificates like new ones.
func judgeStored(ctx context.Context, f *found, number int, members []*member, now time.Time) (s snapshot, err error) {
	damage, err := f.store.Repair(number)
	if err != nil {
		return s, err
	}
	if s, err = f.load(number); err != nil {
		return s, err
	}
	_, sealed := f.store.Unseal(ctx, number, s.files, f.site.Open)
	if sealed != nil {
		f.site.Log.Warn("cannot unseal keys", "generation", number, "error", sealed)
	}
	if s.files, err = f.store.Read(number); err != nil {
		return s, err
	}
	for _, m := range members {
		if err = damageTo(m.item.Name, damage); err == nil || !s.ours {
			err = judgeStoredPair(s, m.item.Name, m.profile, now)
		}
		if errors.Is(err, ErrNoPlainKey) {
			err = errors.Join(err, sealed)
		}
		if err != nil {
			return s, fmt.Errorf("generation %d: %w", number, err)
		}
	}
	return s, nil
}

// judgeStoredPair judges a certificate, if s has it. Of the original only key and expiry are judged.
func judgeStoredPair(s snapshot, name string, profile keylime.Profile, now time.Time) error {
	switch pair, there, err := fileset.Pair(s.files, name); {
	case err != nil || !there:
		return err
	case now.After(pair.Leaf().NotAfter):
		return fmt.Errorf("its certificate %s expired %s", name, pair.Leaf().NotAfter.Format(time.RFC3339))
	case s.ours:
		return fileset.Vouch(s.files, pair, profile, keypair.Authorities{}, now)
	}
	return nil
}
