// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"crypto/x509"
	"slices"

	"funlab.casa/omen/internal/util/lists"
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

// UnusableCAHint is the hint for a mount of the fleet that cannot issue certificates. It has no command,
// because omen cannot tell whether the CA was lost, moved or stopped on purpose.
const UnusableCAHint = `the mount needs a valid default issuer under the root that your clients trust. See "The CA cannot issue certificates" in /usr/share/doc/omen/docs/troubleshooting.md`
