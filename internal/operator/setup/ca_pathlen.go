// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"math"
	"slices"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/x509util"
)

// UnlimitedIntermediateHint explains how to replace an intermediate CA that lacks a path length
// limit.
const UnlimitedIntermediateHint = "upgrade omen-agent on every host. Then rotate to a root whose intermediate has max_path_length=0: omen ca replace"

// DescribeMissingPathLimit returns the warning for a CA that has no path length limit.
func DescribeMissingPathLimit(ca *x509.Certificate, mount string) string {
	return fmt.Sprintf("the intermediate %q has no stricter path length limit than its root. omen-agent v0.2 can mistake it for a new root, "+
		"so a token for %s can change the roots that those hosts trust", x509util.CommonName(ca), mount)
}

// IntermediatesWithoutPathLimit returns the intermediate CAs that lack a path length limit and whose key
// is in OpenBao. See [lacksPathLimit] for the exact condition.
func IntermediatesWithoutPathLimit(cas []*openbao.CA, roots []*x509.Certificate) []*openbao.CA {
	return lists.Filter(cas, func(ca *openbao.CA) bool { return ca.KeyID != "" && lacksPathLimit(ca.Certificate(), roots) })
}

// lacksPathLimit reports whether ca is an intermediate CA without a path length limit of its own. That
// means that one of the roots issued it directly, and that its limit is no stricter than that
// root's. OpenBao creates such intermediates by default.
func lacksPathLimit(ca *x509.Certificate, roots []*x509.Certificate) bool {
	hasRootKey := slices.ContainsFunc(roots, func(root *x509.Certificate) bool {
		return bytes.Equal(ca.RawSubjectPublicKeyInfo, root.RawSubjectPublicKeyInfo)
	})
	if hasRootKey { // ca is a root or a root's cross certificate
		return false
	}
	return slices.ContainsFunc(roots, func(root *x509.Certificate) bool { return isIssuerOf(root, ca) && pathLength(ca) >= pathLength(root) })
}

// pathLength returns the maximum number of CAs allowed below ca (RFC 5280 section 4.2.1.9).
func pathLength(ca *x509.Certificate) int {
	if ca.MaxPathLen > 0 || ca.MaxPathLenZero {
		return ca.MaxPathLen
	}
	return math.MaxInt
}
