// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"crypto/tls"
	"errors"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/probe"
)

// Tenant holds what a client needs to act as Keylime's tenant.
type Tenant struct {
	Verifier, Registrar *probe.Client

	Certificate *tls.Certificate // the tenant's, which agents accept too
	Bundle      []byte           // the CAs of Keylime's servers and agents

	// Setting returns a value from tenant.conf and its drop-ins, or fallback if it is not set.
	Setting func(key, fallback string) string
}

// WithTenant calls use with the tenant's certificate as it is installed now. It changes nothing and
// takes no lock.
func (i *Installer) WithTenant(ctx context.Context, items []Item, use func(Tenant) error) error {
	hs := newHostState(i)
	defer hs.close()
	if err := loadForInspection(ctx, hs, items); err != nil {
		return hs.config.addDiskHint(err)
	}
	tenant := findMember(hs.members, keylime.Tenant)
	if tenant == nil {
		return errors.New("this host has no certificate of Keylime's tenant")
	}
	checker, err := newAgentChecker(ctx, hs, tenant)
	if err != nil {
		return err
	}
	settings, err := tenant.profile.Load(hs.config.Root)
	if err != nil {
		return err
	}
	return use(Tenant{Verifier: checker.verifier, Registrar: checker.registrar, Certificate: checker.tenantCert, Bundle: hs.current.bundle(), Setting: settings.Get})
}

// AsTenant is [Installer.WithTenant] for a caller that only needs the verifier and the registrar.
func (i *Installer) AsTenant(ctx context.Context, items []Item, use func(verifier, registrar *probe.Client) error) error {
	return i.WithTenant(ctx, items, func(t Tenant) error { return use(t.Verifier, t.Registrar) })
}
