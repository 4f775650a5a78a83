// SPDX-License-Identifier: Apache-2.0

package keylimetenant

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/x509util"
)

func selfSign(t *testing.T, template x509.Certificate) tls.Certificate {
	t.Helper()
	public, key, err := ed25519.GenerateKey(nil)
	must.OK(t, err)
	der := must.Get(x509.CreateCertificate(rand.Reader, &template, &template, public, key))(t)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: must.Get(x509.ParseCertificate(der))(t)}
}

func TestLocalVerifierNeedsOnlyItsOwnCertificate(t *testing.T) {
	later := time.Now().Add(time.Hour)
	other := selfSign(t, x509.Certificate{NotAfter: later})
	for name, tc := range map[string]struct {
		template x509.Certificate
		swap     func(*tls.Certificate) // changes what the server presents after the first handshake
		wantErr  string
	}{
		"valid for verifier_ip": {template: x509.Certificate{NotAfter: later, IPAddresses: []net.IP{{127, 0, 0, 1}}}},
		"another name":          {template: x509.Certificate{NotAfter: later, DNSNames: []string{"keylime.example.test"}}},
		"no subjectAltName":     {template: x509.Certificate{NotAfter: later}},
		"expired":               {template: x509.Certificate{NotAfter: time.Now().Add(-time.Hour)}, wantErr: "expired"},
		"another certificate":   {template: x509.Certificate{NotAfter: later}, swap: func(c *tls.Certificate) { *c = other }, wantErr: "is served, but"},
		"another key":           {template: x509.Certificate{NotAfter: later}, swap: func(c *tls.Certificate) { c.PrivateKey = other.PrivateKey }, wantErr: "invalid signature"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, "unused.example.test")
			local := selfSign(t, tc.template)
			f.write(t, "server-cert.crt", []byte(x509util.EncodePEM(local.Leaf)))
			f.write(t, "ca.crt", f.ca.IntermediatePEM)
			server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, f.responses[r.URL.Path]) }))
			var handshakes atomic.Int32
			server.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
				presented := local
				if handshakes.Add(1) > 1 && tc.swap != nil {
					tc.swap(&presented)
				}
				return &tls.Config{Certificates: []tls.Certificate{presented}, ClientAuth: tls.RequireAnyClientCert}, nil
			}}
			server.StartTLS()
			defer server.Close()
			t.Setenv("KEYLIME_TENANT_VERIFIER_PORT", must.Get(url.Parse(server.URL))(t).Port())
			tenant, err := Open(t.Context())
			if tc.wantErr == "" {
				must.OK(t, err)
				tenant.Close()
			} else if err == nil || !strings.Contains(err.Error(), tc.wantErr) {
				t.Errorf("got %v, want %q", err, tc.wantErr)
			}
		})
	}
}

func TestOmensBundleHasRootAndOmensDirectory(t *testing.T) {
	ca := testca.New(t, "ca")
	for name, tc := range map[string]struct {
		dir    string
		bundle []byte
		want   bool
	}{
		"migrated":          {dir: keylime.CertsDir, bundle: ca.Bundle(), want: true},
		"no root":           {dir: keylime.CertsDir, bundle: ca.IntermediatePEM},
		"another directory": {dir: "/etc/keylime/own", bundle: ca.Bundle()},
	} {
		tenant := &Tenant{config: &config{keylime.Settings{"tls_dir": tc.dir}}, bundle: tc.bundle}
		if got := tenant.hasOmensBundle(); got != tc.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
