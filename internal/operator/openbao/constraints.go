// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"crypto/x509"
	"fmt"
	"slices"

	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/x509util"
	"funlab.casa/omen/issuer"
)

// UsageOf returns the usage of a PKI role's certificates. A role without either flag gets the most lenient
// usage, because other checks report that role.
func UsageOf(server, client bool) issuer.Usage {
	switch {
	case server == client:
		return issuer.BothAuth
	case server:
		return issuer.ServerAuth
	}
	return issuer.ClientAuth
}

// ExplainRejection returns the constraint that rules out the certificates of the issuer chain[0], or "" if
// there is none. During a CA rotation the chain has several paths to a root, and one valid path is enough.
// The search is breadth-first, because the shortest path to a CA is the best one for its path length limit.
func ExplainRejection(chain []*x509.Certificate, usage issuer.Usage) (reason string) {
	level := lists.Filter(chain, func(ca *x509.Certificate) bool { return x509util.IsSameCA(ca, chain[0]) })
	unvisited := x509util.Subtract(chain, level)
	for casBelow := 0; len(level) > 0; casBelow++ {
		var parents []*x509.Certificate
		for _, ca := range level {
			switch violation := violatedConstraint(ca, casBelow, usage); {
			case violation != "":
				reason = violation
			case x509util.IsSelfSignedCA(ca):
				return ""
			default:
				signers := lists.Filter(unvisited, func(parent *x509.Certificate) bool { return issuer.SignedBy(ca, parent) })
				parents = append(parents, signers...)
				unvisited = x509util.Subtract(unvisited, signers)
			}
		}
		level = parents
	}
	return reason
}

// violatedConstraint describes why ca may not be in a chain that has casBelow other CAs between ca and a
// certificate with the usage. It returns "" if ca may be there.
func violatedConstraint(ca *x509.Certificate, casBelow int, usage issuer.Usage) string {
	if len(ca.UnhandledCriticalExtensions) > 0 {
		return fmt.Sprintf("the CA %q has the unsupported critical extension %s", x509util.CommonName(ca), ca.UnhandledCriticalExtensions[0])
	}
	if ca.KeyUsage != 0 && ca.KeyUsage&x509.KeyUsageCertSign == 0 {
		return fmt.Sprintf("the key usage of the CA %q lacks keyCertSign", x509util.CommonName(ca))
	}
	hasLimit := ca.MaxPathLen > 0 || ca.MaxPathLenZero
	if hasLimit && casBelow > ca.MaxPathLen {
		return fmt.Sprintf("the CA %q has the path length limit %d, which allows too few CAs below it", x509util.CommonName(ca), ca.MaxPathLen)
	}
	// Like crypto/x509 on the hosts, accept a CA that allows only one of two usages.
	sufficient, missing := []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}, "serverAuth and clientAuth"
	switch usage {
	case issuer.ServerAuth:
		sufficient, missing = sufficient[:1], "serverAuth"
	case issuer.ClientAuth:
		sufficient, missing = sufficient[1:], "clientAuth"
	case issuer.BothAuth:
	}
	allowsAll := len(ca.ExtKeyUsage)+len(ca.UnknownExtKeyUsage) == 0 || slices.Contains(ca.ExtKeyUsage, x509.ExtKeyUsageAny)
	if allowsAll || slices.ContainsFunc(ca.ExtKeyUsage, func(allowed x509.ExtKeyUsage) bool { return slices.Contains(sufficient, allowed) }) {
		return ""
	}
	return fmt.Sprintf("the extended key usage of the CA %q lacks %s", x509util.CommonName(ca), missing)
}
