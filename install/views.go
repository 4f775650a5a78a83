// SPDX-License-Identifier: Apache-2.0

package install

import (
	"cmp"
	"context"
)

// Current returns only the [Installed] part of [Installer.State].
func (i *Installer) Current() (*Installed, error) {
	s, err := i.State(nil)
	if err != nil {
		return nil, err
	}
	return &s.Installed, nil
}

// Damage returns only the Damage field of [Installer.State].
func (i *Installer) Damage() ([]Damage, error) {
	s, err := i.State(nil)
	return cmp.Or(s, &State{}).Damage, err
}

// Inspect returns only the Inspected field of [Installer.State]. It reads the store, but not the
// live directory.
func (i *Installer) Inspect(items []Item) ([]Inspected, error) {
	hs := newHostState(i)
	defer hs.close()
	if err := hs.readInstalled(); err != nil {
		return nil, err
	}
	return inspectAll(hs.current, items), nil
}

// TrustChanged reports whether a renewal would change the CA files, like the OtherTrust field of
// [Installer.State]. It reads the store, but not the live directory.
func (i *Installer) TrustChanged(items []Item) (bool, error) {
	hs := newHostState(i)
	defer hs.close()
	if err := hs.readInstalled(); err != nil {
		return false, err
	}
	return trustFilesDiffer(hs, items)
}

// Served returns only the Served field of [Installer.ProbeServices]. It logs nothing.
func (i *Installer) Served(ctx context.Context, items []Item) ([]Finding, error) {
	results, err := i.withoutLog().ProbeServices(ctx, items)
	return results.Served, err
}

// StaleCertificates returns the same list as [ProbeResults.Stale], without performing any
// handshake. It returns ErrNotInstalled if nothing is installed.
func (i *Installer) StaleCertificates(ctx context.Context, items []Item) ([]string, error) {
	hs := newHostState(i)
	defer hs.close()
	if err := loadForInspection(ctx, hs, items); err != nil {
		return nil, err
	}
	return staleCertificates(ctx, hs, hs.config.Log), nil
}
