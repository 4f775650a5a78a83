// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"crypto/x509"
	"slices"
	"time"

	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
	"funlab.casa/omen/issuer"
)

// PathToRoot returns chain[0] followed by its ancestors in chain, up to the nearest root.
func PathToRoot(chain []*x509.Certificate) []*x509.Certificate {
	path := chain[:1:1]
	for last := chain[0]; !x509util.IsSelfSignedCA(last); last = path[len(path)-1] {
		parents := lists.Filter(chain, func(ca *x509.Certificate) bool {
			return issuer.SignedBy(last, ca) && !slices.ContainsFunc(path, ca.Equal)
		})
		if len(parents) == 0 {
			break
		}
		path = append(path, parents[max(0, slices.IndexFunc(parents, x509util.IsSelfSignedCA))])
	}
	return path
}

// Successor returns the issuer that can replace an expired intermediate CA without a change of trust.
// Importing such an issuer does not make it the default. The result is nil unless cas has exactly one.
func Successor(expired *x509.Certificate, cas []*CA, now time.Time) *CA {
	successors := lists.Filter(cas, func(ca *CA) bool {
		path := PathToRoot(ca.Chain)
		if ca.KeyID == "" || len(path) < 2 {
			return false
		}
		if slices.ContainsFunc(path, func(c *x509.Certificate) bool { return now.After(c.NotAfter) }) {
			return false
		}
		return issuer.SignedBy(expired, path[1])
	})
	if len(successors) != 1 {
		return nil
	}
	return successors[0]
}

// MakeDefaultCommand returns the command that makes ca the default issuer of its mount.
func (ca *CA) MakeDefaultCommand() string {
	return termsafe.Command("bao", "write", ca.Mount+"/config/issuers", "default="+ca.ID)
}
