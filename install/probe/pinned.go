// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"crypto/tls"
	"crypto/x509"
)

// NewPinnedClient returns a client for a service that must present exactly leaf, and prove that it has
// the key. The leaf must be a server certificate that is valid now, but needs no name and no trusted CA.
// The caller must therefore get it from a trusted source, such as the service's own files.
func NewPinnedClient(address string, leaf *x509.Certificate, clientCert *tls.Certificate) *Client {
	t := Target{Address: address, Leaf: leaf}
	pinned := x509.NewCertPool()
	pinned.AddCert(leaf)
	config := &tls.Config{
		MinVersion:         tls.VersionTLS12,
		InsecureSkipVerify: true, //nolint:gosec // VerifyConnection replaces the standard verification, which needs a name
		VerifyConnection: func(state tls.ConnectionState) error {
			if !state.PeerCertificates[0].Equal(leaf) {
				return t.wrongLeafError(state.PeerCertificates[0])
			}
			_, err := leaf.Verify(x509.VerifyOptions{Roots: pinned})
			return err
		},
	}
	offerClientCert(config, clientCert, func() {})
	return &Client{target: t, http: httpClient(config, 2*dialTimeout)}
}
