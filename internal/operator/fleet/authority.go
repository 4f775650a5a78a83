// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"crypto/x509"
	"net"
	"slices"
	"strings"
)

// constraintsAllow reports whether the name constraints of all CAs allow a name (RFC 5280, 4.2.1.10).
func constraintsAllow(chain []*x509.Certificate, name string) bool {
	return !slices.ContainsFunc(chain, func(ca *x509.Certificate) bool {
		if ip := net.ParseIP(name); ip != nil {
			return violatesConstraint(ca.PermittedIPRanges, ca.ExcludedIPRanges, func(n *net.IPNet) bool { return n.Contains(ip) })
		}
		return violatesConstraint(ca.PermittedDNSDomains, ca.ExcludedDNSDomains, func(domain string) bool { return isInDomain(name, domain) })
	})
}

func violatesConstraint[T any](permitted, excluded []T, matches func(T) bool) bool {
	return len(permitted) > 0 && !slices.ContainsFunc(permitted, matches) || slices.ContainsFunc(excluded, matches)
}

// isInDomain reports whether a name is the domain or below it; with a dot before the domain,
// only what is below.
func isInDomain(name, domain string) bool {
	domain = strings.ToLower(domain)
	if domain == "" || name == domain {
		return true
	}
	return strings.HasSuffix(name, "."+strings.TrimPrefix(domain, "."))
}

// permittedDomainsSuffix says which domains the CAs are for, "" if they name none.
func permittedDomainsSuffix(chain []*x509.Certificate) string {
	for _, ca := range chain {
		if domains := Minus(ca.PermittedDNSDomains, "localhost"); len(domains) > 0 {
			return "; the CA is only for " + strings.Join(domains, ", ")
		}
	}
	return ""
}
