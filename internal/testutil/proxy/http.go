// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// Forward returns a reverse proxy to the HTTPS server at serverURL. The proxy trusts only the CAs in
// caPEM.
func Forward(serverURL string, caPEM []byte) (http.Handler, error) {
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(caPEM) {
		return nil, errors.New("proxy: no CA certificate")
	}
	return ForwardWith(serverURL, &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13},
	})
}

// ForwardWith is like [Forward], but sends requests through transport.
func ForwardWith(serverURL string, transport http.RoundTripper) (http.Handler, error) {
	target, err := url.Parse(serverURL)
	if err != nil {
		return nil, err
	}
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.Transport = transport
	return proxy, nil
}

// A Server is an HTTPS server on the loopback interface with a self-signed certificate.
type Server struct {
	*httptest.Server
	CAFile string // path of a PEM file with the server's certificate
}

// ServeTLS serves handler until the test ends or the caller closes the server.
func ServeTLS(t testing.TB, handler http.Handler) *Server {
	t.Helper()
	server := httptest.NewTLSServer(handler)
	t.Cleanup(server.Close)
	caFile := filepath.Join(t.TempDir(), "ca.pem")
	caPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	must.OK(t, os.WriteFile(caFile, caPEM, 0o600))
	return &Server{Server: server, CAFile: caFile}
}
