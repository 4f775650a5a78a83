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
		name      = "bao.example.test"
		askIssuer = "get a new certificate from its issuer"
	)
	for title, row := range map[string]struct {
		change     func(*x509.Certificate)
		host, want string
	}{
		"no name":          {func(*x509.Certificate) {}, name, " subjectAltName=DNS:bao.example.test && "},
		"IPv6 address":     {func(*x509.Certificate) {}, "[2001:db8::1]", " subjectAltName=IP:2001:db8::1 && "},
		"other address":    {func(c *x509.Certificate) { c.IPAddresses = []net.IP{{192, 0, 2, 1}} }, name, "=IP:192.0.2.1,DNS:bao.example.test && "},
		"wildcard":         {func(c *x509.Certificate) { c.DNSNames = []string{"*.a.test"} }, name, "'subjectAltName=DNS:*.a.test,DNS:bao.example.test'"},
		"issued by a CA":   {func(c *x509.Certificate) { c.RawIssuer = []byte("CA") }, name, askIssuer},
		"other subject":    {func(c *x509.Certificate) { c.Subject.CommonName = name }, name, askIssuer},
		"syntax in a name": {func(c *x509.Certificate) { c.DNSNames = []string{"a,URI:b"} }, name, askIssuer},
		"too many names":   {func(c *x509.Certificate) { c.DNSNames = slices.Repeat([]string{"a"}, maxRepeatedNames+1) }, name, askIssuer},
	} {
		cert := &x509.Certificate{Subject: pkix.Name{CommonName: "OpenBao", Organization: []string{"OpenBao"}}}
		row.change(cert)
		if hint := AddNameHint(x509.HostnameError{Certificate: cert, Host: row.host}); !strings.Contains(hint, row.want) {
			t.Errorf("%s: the hint is %q, want %q in it", title, hint, row.want)
		}
	}
}
