// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"math"
	"slices"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
)

// unlimitedHint is the way out for an intermediate that [isUnlimited].
const unlimitedHint = "upgrade omen-agent on every host. Then create a root whose intermediate has max_path_length=0: omen ca replace"

func describeUnlimited(ca *x509.Certificate, mount string) string {
	return fmt.Sprintf("the intermediate %q has no stricter path length limit than its root. omen-agent v0.2 cannot tell it from a successor root, "+
		"so a token for %s can change the roots that those hosts trust", commonName(ca), mount)
}

// unlimitedIntermediates returns the CAs with a key in OpenBao for which [isUnlimited] holds.
func unlimitedIntermediates(cas []*openbao.CA, roots []*x509.Certificate) []*openbao.CA {
	return fleet.Where(cas, func(ca *openbao.CA) bool { return ca.Key != "" && isUnlimited(ca.Certificate(), roots) })
}

// isUnlimited reports whether ca is an intermediate directly below one of the roots that allows as
// many CAs below it as that root. OpenBao's defaults create such intermediates.
func isUnlimited(ca *x509.Certificate, roots []*x509.Certificate) bool {
	hasRootKey := slices.ContainsFunc(roots, func(root *x509.Certificate) bool {
		return bytes.Equal(ca.RawSubjectPublicKeyInfo, root.RawSubjectPublicKeyInfo)
	})
	if hasRootKey { // a root itself, or its cross certificate
		return false
	}
	return slices.ContainsFunc(roots, func(root *x509.Certificate) bool { return isIssuerOf(root, ca) && pathLength(ca) >= pathLength(root) })
}

// pathLength returns how many CAs may be below a CA (RFC 5280 section 4.2.1.9).
func pathLength(ca *x509.Certificate) int {
	if ca.MaxPathLen > 0 || ca.MaxPathLenZero {
		return ca.MaxPathLen
	}
	return math.MaxInt
}
