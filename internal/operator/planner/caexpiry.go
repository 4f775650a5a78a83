// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"crypto/x509"
	"maps"
	"slices"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

// checkCAExpiry warns, once per PKI mount, if a CA expires before a newly issued certificate would.
// This is not an error, because the operator needs "omen apply" while replacing the CA.
func (c *comparison) checkCAExpiry() {
	longestTTL := map[string]time.Duration{} // keyed by PKI mount
	for _, h := range c.fleet.Hosts {
		for _, cert := range h.Certificates() {
			mount := c.observed.mountFor(cert.Certificate)
			longestTTL[mount] = max(longestTTL[mount], cert.TTL)
		}
	}
	for _, mount := range slices.Sorted(maps.Keys(longestTTL)) {
		chain := c.observed.CAChains[mount]
		if len(chain) == 0 {
			continue
		}
		ca := slices.MinFunc(openbao.PathToRoot(chain), func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
		if ca.NotAfter.Before(c.observed.Time.Add(longestTTL[mount])) {
			c.warnf("certificates from %s cannot be valid for %s, because the CA %q expires at %s. The ttl must end before that",
				mount, fleet.FormatLifetime(longestTTL[mount]), cmp.Or(ca.Subject.CommonName, ca.Subject.String()), termsafe.Time(ca.NotAfter))
		}
	}
}
