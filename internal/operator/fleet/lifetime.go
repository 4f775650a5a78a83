// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"crypto/x509"
	"time"
)

// lifetimeTolerance covers the time by which OpenBao backdates a certificate.
const lifetimeTolerance = 5 * time.Minute

// LifetimeRemedy explains a certificate for which [LifetimeLags] holds even after a renewal.
const LifetimeRemedy = "If a renewal does not change that, remove ttl from the host's agent.toml, or upgrade omen-agent v0.2."

// LifetimeLags reports whether a certificate's lifetime shows that the host has not picked up the
// wanted lifetime: the certificate lives longer, or it still has the default of a day. Any other
// shorter lifetime is taken to be the host's own choice in agent.toml.
func LifetimeLags(actual, desired time.Duration) bool {
	hasDefaultTTL := (actual - defaultTTL).Abs() <= lifetimeTolerance
	return actual > desired+lifetimeTolerance || hasDefaultTTL && desired > actual+lifetimeTolerance
}

// compareLifetime makes a host renew if its certificate lags behind the file's ttl, or if this plan
// changes the ttl.
func (dc *driftCollector) compareLifetime(cert Certificate, installed *x509.Certificate) {
	actual := installed.NotAfter.Sub(installed.NotBefore)
	outdated := LifetimeLags(actual, cert.TTL)
	if outdated {
		dc.addDrift(true, "it follows at its next renewal, or at once by omen-agent renew there. "+LifetimeRemedy,
			"has a certificate for %s that lasts %s instead of %s", cert.Name, Lifetime(actual.Truncate(lifetimeTolerance)), Lifetime(cert.TTL))
	}
	role := dc.observed.Roles[dc.observed.rolePath(cert)]
	if outdated || role != nil && role.Lifetime() != cert.TTL {
		dc.renewals = Union(dc.renewals, cert.Name)
	}
}
