// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"crypto/x509"
	"slices"
	"time"

	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/issuer"
)

// Successor returns the issuer of mount that can replace an expired intermediate CA without a change
// of trust. Importing such an issuer does not make it the default. Successor looks for the parent's
// CRL in pkiMounts. The result is nil unless exactly one issuer qualifies, and if a request fails.
// Successor never stops the client.
func (c *Client) Successor(expired *x509.Certificate, mount string, pkiMounts []string) *CA {
	child := c.Child()
	successors := lists.Filter(child.CAs(mount), func(ca *CA) bool {
		return canReplace(ca, expired) && !child.isRevoked(ca, pkiMounts)
	})
	if child.Err() != nil || len(successors) != 1 {
		return nil
	}
	return successors[0]
}

func canReplace(ca *CA, expired *x509.Certificate) bool {
	path := PathToRoot(ca.Chain)
	if ca.KeyID == "" || len(path) < 2 {
		return false
	}
	if slices.ContainsFunc(path, func(c *x509.Certificate) bool { return time.Now().After(c.NotAfter) }) {
		return false
	}
	return issuer.SignedBy(expired, path[1])
}

// isRevoked reports whether ca was revoked in its own mount or by its parent. Neither mount tells the other.
func (c *Client) isRevoked(ca *CA, pkiMounts []string) bool {
	if Get[struct{ Revoked bool }](c, ca.Path()).Revoked {
		return true
	}
	hasSerial := func(entry x509.RevocationListEntry) bool {
		return entry.SerialNumber.Cmp(ca.Certificate().SerialNumber) == 0
	}
	for _, mount := range pkiMounts {
		for _, parent := range c.CAs(mount) {
			if parent.KeyID == "" || !issuer.SignedBy(ca.Certificate(), parent.Certificate()) {
				continue
			}
			if crl := c.CRL(parent); crl != nil && slices.ContainsFunc(crl.RevokedCertificateEntries, hasSerial) {
				return true
			}
		}
	}
	return false
}
