// SPDX-License-Identifier: Apache-2.0

package install

import (
	"cmp"
	"context"
)

// Current returns that part of [Installer.State].
func (i *Installer) Current() (*Installed, error) {
	s, err := i.State(nil)
	if err != nil {
		return nil, err
	}
	return &s.Installed, nil
}

// Damage returns that part of [Installer.State].
func (i *Installer) Damage() ([]Damage, error) {
	s, err := i.State(nil)
	return cmp.Or(s, &State{}).Damage, err
}

// Inspect returns that part of [Installer.State]. It reads only the store.
func (i *Installer) Inspect(items []Item) ([]Inspected, error) {
	hs := newHostState(i)
	defer hs.close()
	if err := hs.readInstalled(); err != nil {
		return nil, err
	}
	return inspectAll(hs.current, items), nil
}

// OtherTrust returns that part of [Installer.State]. It reads only the store.
func (i *Installer) OtherTrust(items []Item) (bool, error) {
	hs := newHostState(i)
	defer hs.close()
	if err := hs.readInstalled(); err != nil {
		return false, err
	}
	return trustFilesDiffer(hs, items)
}

// Served returns that part of [Installer.Ask]. It logs nothing.
func (i *Installer) Served(ctx context.Context, items []Item) ([]Finding, error) {
	results, err := i.withoutLog().Ask(ctx, items)
	return results.Served, err
}

// Behind returns [Answers.Stale], without any handshake. Nothing installed is ErrNotInstalled.
func (i *Installer) Behind(ctx context.Context, items []Item) ([]string, error) {
	hs := newHostState(i)
	defer hs.close()
	if err := loadForInspection(ctx, hs, items); err != nil {
		return nil, err
	}
	return staleCertificates(ctx, hs, hs.config.Log), nil
}
