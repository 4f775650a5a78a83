// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/tlstest"
)

// Presented must return the certificate regardless of its issuer, its validity and the server's
// cipher suites. It must fail if the server has no usable certificate.
func TestPresentedReturnsUntrustedCertificates(t *testing.T) {
	ca, otherCA := testca.New(t, "test CA"), testca.New(t, "by hand")
	wanted := tlstest.IssueKeyPair(t, ca, "web.test", testca.ServerUsage()...)
	issue := func(want testca.LeafOptions) tls.Certificate {
		chain, key := otherCA.Issue(t, want)
		loaded, err := tls.X509KeyPair(chain, key)
		must.OK(t, err)
		return loaded
	}
	old := issue(testca.LeafOptions{Name: "old.test", Key: testca.NewRSAKey(t)})
	expired := issue(testca.LeafOptions{Name: "web.test", NotAfter: time.Now().Add(-time.Minute)})
	noCertificate := func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return nil, errors.New("none") }
	for name, tc := range map[string]struct {
		config *tls.Config
		want   *x509.Certificate
	}{
		"installed certificate":          {&tls.Config{Certificates: []tls.Certificate{wanted}}, wanted.Leaf},
		"another":                        {&tls.Config{Certificates: []tls.Certificate{old}}, old.Leaf},
		"other certificate with TLS 1.2": {&tls.Config{Certificates: []tls.Certificate{old}, MaxVersion: tls.VersionTLS12}, old.Leaf},
		"expired":                        {&tls.Config{Certificates: []tls.Certificate{expired}}, expired.Leaf},
		"client certificate required":    {&tls.Config{Certificates: []tls.Certificate{old}, ClientAuth: tls.RequireAnyClientCert}, old.Leaf},
		"legacy cipher suite":            {&tls.Config{Certificates: []tls.Certificate{old}, MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{tls.TLS_RSA_WITH_AES_128_CBC_SHA256}}, old.Leaf},
		"RSA ciphers, EC key":            {&tls.Config{Certificates: []tls.Certificate{wanted}, MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256}}, nil},
		"no certificate":                 {&tls.Config{GetCertificate: noCertificate}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := Presented(t.Context(), tlstest.StartServer(t, tc.config, http.NotFound), wanted.Leaf)
			if !got.Equal(tc.want) || (err == nil) != (tc.want != nil) {
				t.Errorf("presented %v, %v", got, err)
			}
			if tc.want == nil && Classify(err) != HandshakeFailed {
				t.Errorf("not a handshake failure: %v", err)
			}
		})
	}
}
