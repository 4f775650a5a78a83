// SPDX-License-Identifier: Apache-2.0

package trust

import (
	"bytes"
	"crypto/x509"
	"slices"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/issuer"
)

// isTenantOnly reports whether this host is a client of Keylime's servers, but gets their CAs
// neither with a server certificate of its own nor from server_ca. Such a host verifies the servers
// with the CAs of the mount in [pki].
func isTenantOnly(c *config.Config) bool {
	hasServer := slices.ContainsFunc(c.Certificates, func(cert config.Certificate) bool {
		return cert.Profile != config.General && cert.Usage() == config.UsageServer
	})
	// A client certificate from any other mount may share its CA with the servers.
	usesClientMount := slices.ContainsFunc(c.Certificates, func(cert config.Certificate) bool {
		return cert.Profile == keylime.Tenant && cert.Path == c.Keylime.ClientPath && cert.Path != c.PKI.Path
	})
	return usesClientMount && !hasServer && c.Keylime.ServerCA == "" && c.PKI.Anchor != ""
}

// AddServerIntermediates adds the intermediates of the mount in [pki] to the server bundle of a
// tenant-only host, because Keylime's Rust agent does not send its intermediate. It accepts only
// CAs that lead to a pinned root.
func (t *Tracker) AddServerIntermediates(s *Snapshot, chains Chains) {
	if !isTenantOnly(t.Config) {
		return
	}
	chain, ok := chains[t.Config.PKI.Path]
	if !ok {
		t.Log.Warn("cannot read the CA chain of Keylime's servers, so keylime_tenant cannot verify Keylime agents until the next renewal", "mount", t.Config.PKI.Path)
	}
	for _, ca := range slices.Backward(chain) {
		isSigned := slices.ContainsFunc(s.serverCA, func(parent *x509.Certificate) bool { return issuer.SignedBy(ca, parent) })
		// This also leaves out the cross certificate of a pinned root.
		isKnown := slices.ContainsFunc(s.serverCA, func(known *x509.Certificate) bool {
			return bytes.Equal(known.RawSubjectPublicKeyInfo, ca.RawSubjectPublicKeyInfo)
		})
		if ca.IsCA && isSigned && !isKnown {
			s.serverCA = append(s.serverCA, ca)
		}
	}
}
