// SPDX-License-Identifier: Apache-2.0

// Package tlstest starts TLS servers for the tests of probes and of Keylime's client.
package tlstest

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
)

// IssueKeyPair issues a certificate that is valid for name and for 127.0.0.1.
func IssueKeyPair(t *testing.T, ca *testca.CA, name string, usages ...x509.ExtKeyUsage) tls.Certificate {
	t.Helper()
	chain, key := ca.Issue(t, testca.LeafOptions{Name: name, IPs: []string{"127.0.0.1"}, Usages: usages})
	loaded, err := tls.X509KeyPair(chain, key)
	must.OK(t, err)
	return loaded
}

// StartServer starts an HTTPS server and returns its address.
func StartServer(t *testing.T, config *tls.Config, handler http.HandlerFunc) string {
	t.Helper()
	server := httptest.NewUnstartedServer(handler)
	server.TLS = config
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

// NewPool returns a pool with the certificates of PEM bundles.
func NewPool(t *testing.T, bundles ...[]byte) *x509.CertPool {
	t.Helper()
	certPool := x509.NewCertPool()
	for _, text := range bundles {
		for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
			cert, err := x509.ParseCertificate(block.Bytes)
			must.OK(t, err)
			certPool.AddCert(cert)
		}
	}
	return certPool
}

// CheckError checks that err contains want, or that err is nil if want is empty.
func CheckError(t *testing.T, err error, want string) {
	t.Helper()
	switch {
	case want == "" && err != nil:
		t.Error(err)
	case want != "" && (err == nil || !strings.Contains(err.Error(), want)):
		t.Errorf("got %v, want ... %s ...", err, want)
	}
}
