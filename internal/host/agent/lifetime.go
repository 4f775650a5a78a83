// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/issuer"
)

// readsRoleForTTL reports whether the agent reads a certificate's PKI role only to get its TTL.
// That is the case if agent.toml sets the certificate's names and its role, but not its TTL.
//
// A certificate with its own names but no explicit role uses the role <host>.<usage>. That role is
// always created manually, so it has no TTL from "omen apply".
func readsRoleForTTL(c *config.Certificate) bool {
	return c.TTLFromRole() && !c.NamesFromRole() && c.Role != ""
}

// resolveFromRole returns c with its names and TTL filled in from the PKI role, where agent.toml
// does not set them.
func (r *renewal) resolveFromRole(ctx context.Context, c *config.Certificate) (*config.Certificate, error) {
	a := r.agent
	if !readsRoleForTTL(c) {
		return a.ResolveNames(ctx, r.session, c)
	}
	role, err := a.bao.ReadPKIRole(ctx, r.session, c.Path, c.Role)
	if err != nil && !IsRejected(err) { // a manually written policy may deny reading the role
		return c, err
	}
	var fromRole roleNames
	if err == nil {
		fromRole.TTL = role.FleetTTL()
	}
	if fromRole.TTL != a.loadState().Names[c.Name].TTL {
		a.updateStateOrWarn(func(saved *stateFile) { setMapEntry(&saved.Names, c.Name, fromRole) })
	}
	return fromRole.applyTo(c), nil
}

// submitCSR sends a signing request. OpenBao rejects the TTL from fleet.toml if the certificate
// would outlive its CA. In that case, submitCSR lowers request.TTL to the default and tries again.
func (r *renewal) submitCSR(ctx context.Context, c *config.Certificate, csr []byte, request *issuer.Request) (*bao.SignResponse, error) {
	a := r.agent
	role := c.PKIRole(r.session.Host)
	signed, err := a.bao.Sign(ctx, r.session, c.Path, role, csr, request.TTL)
	if !bao.IsBeyondCAExpiry(err) || !c.TTLFromRole() || request.TTL <= pkirole.DefaultTTL {
		return signed, err
	}
	a.log.Warn("the CA expires before a certificate with the ttl from fleet.toml would; requesting the default lifetime",
		"certificate", c.Name, "ttl", request.TTL)
	request.TTL = pkirole.DefaultTTL
	return a.bao.Sign(ctx, r.session, c.Path, role, csr, request.TTL)
}
