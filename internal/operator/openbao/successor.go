// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"crypto/x509"
	"slices"
	"time"

	"funlab.casa/omen/issuer"
)

// A Successor is an issuer that can replace an expired intermediate CA without a change of trust.
// Importing such an issuer does not make it the default.
type Successor struct {
	*CA
	crlChecked bool // false if the parent is outside OpenBao, is hidden from the token, or has no CRL
}

// Advice introduces [CA.MakeDefaultCommand] in a hint. It has no final punctuation.
func (s *Successor) Advice() string {
	if s.crlChecked {
		return "the mount has a valid issuer under the same root. Make it the default"
	}
	return "the mount has an unexpired issuer under the same root, but omen cannot see whether its parent has revoked it. " +
		"If it is not revoked, make it the default"
}

// Successor returns the successor of an expired issuer of mount. It looks for the parent's CRL in
// pkiMounts. The result is nil unless exactly one issuer qualifies, and if a request fails.
func (c *Client) Successor(expired *x509.Certificate, mount string, pkiMounts []string) *Successor {
	var successors []*Successor
	for _, ca := range c.CAs(mount) {
		if !canReplace(ca, expired) {
			continue
		}
		crls := c.parentCRLs(ca, pkiMounts)
		if !c.isRevoked(ca, crls) {
			successors = append(successors, &Successor{CA: ca, crlChecked: len(crls) > 0})
		}
	}
	if c.Err() != nil || len(successors) != 1 {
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

// parentCRLs returns the CRLs of the issuers in pkiMounts whose key signed ca.
func (c *Client) parentCRLs(ca *CA, pkiMounts []string) (crls []*x509.RevocationList) {
	for _, mount := range pkiMounts {
		for _, parent := range c.CAs(mount) {
			if parent.KeyID == "" || !issuer.SignedBy(ca.Certificate(), parent.Certificate()) {
				continue
			}
			if crl := c.CRL(parent); crl != nil {
				crls = append(crls, crl)
			}
		}
	}
	return crls
}

// isRevoked reports whether ca was revoked in its own mount or by its parent. Neither mount tells the other.
func (c *Client) isRevoked(ca *CA, parentCRLs []*x509.RevocationList) bool {
	for _, crl := range parentCRLs {
		for _, entry := range crl.RevokedCertificateEntries {
			if entry.SerialNumber.Cmp(ca.Certificate().SerialNumber) == 0 {
				return true
			}
		}
	}
	return Get[struct{ Revoked bool }](c, ca.Path()).Revoked
}
