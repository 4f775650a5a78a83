// SPDX-License-Identifier: Apache-2.0

package dial

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"net"
	"slices"
	"strings"
	"testing"
)

func TestAddNameHint(t *testing.T) {
	const (
		hostname       = "bao.example.test"
		wantIssuerHint = "get a new certificate from its issuer"
	)
	for name, tc := range map[string]struct {
		mutate     func(*x509.Certificate)
		host, want string
	}{
		"no name":          {func(*x509.Certificate) {}, hostname, " subjectAltName=DNS:bao.example.test && "},
		"IPv6 address":     {func(*x509.Certificate) {}, "[2001:db8::1]", " subjectAltName=IP:2001:db8::1 && "},
		"other address":    {func(c *x509.Certificate) { c.IPAddresses = []net.IP{{192, 0, 2, 1}} }, hostname, "=IP:192.0.2.1,DNS:bao.example.test && "},
		"wildcard":         {func(c *x509.Certificate) { c.DNSNames = []string{"*.a.test"} }, hostname, "'subjectAltName=DNS:*.a.test,DNS:bao.example.test'"},
		"issued by a CA":   {func(c *x509.Certificate) { c.RawIssuer = []byte("CA") }, hostname, wantIssuerHint},
		"other subject":    {func(c *x509.Certificate) { c.Subject.CommonName = hostname }, hostname, wantIssuerHint},
		"syntax in a name": {func(c *x509.Certificate) { c.DNSNames = []string{"a,URI:b"} }, hostname, wantIssuerHint},
		"too many names":   {func(c *x509.Certificate) { c.DNSNames = slices.Repeat([]string{"a"}, maxCopiedNames+1) }, hostname, wantIssuerHint},
	} {
		cert := &x509.Certificate{Subject: pkix.Name{CommonName: "OpenBao", Organization: []string{"OpenBao"}}}
		tc.mutate(cert)
		if hint := AddNameHint(x509.HostnameError{Certificate: cert, Host: tc.host}); !strings.Contains(hint, tc.want) {
			t.Errorf("%s: the hint is %q, want %q in it", name, hint, tc.want)
		}
	}
}
