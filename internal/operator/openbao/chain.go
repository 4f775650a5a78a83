// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"crypto/x509"
	"slices"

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

// MakeDefaultCommand returns the command that makes ca the default issuer of its mount.
func (ca *CA) MakeDefaultCommand() string {
	return termsafe.Command("bao", "write", ca.Mount+"/config/issuers", "default="+ca.ID)
}
