// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"net"
	"net/netip"
	"net/url"
	"strings"
	"testing"
	"time"
)

var now = time.Date(2026, 11, 24, 12, 0, 0, 0, time.UTC)

// testCA is a CA of the tests.
type testCA struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

func newTestKey(tb testing.TB) *ecdsa.PrivateKey {
	tb.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		tb.Fatal(err)
	}
	return key
}

// caTemplate is a CA certificate that is valid for years around now.
func caTemplate(name string) *x509.Certificate {
	return &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		Subject:               pkix.Name{CommonName: name},
		NotBefore:             now.AddDate(-1, 0, 0),
		NotAfter:              now.AddDate(5, 0, 0),
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
}

// newTestCA issues template by parent, or by itself when parent is nil.
func newTestCA(tb testing.TB, template *x509.Certificate, parent *testCA) *testCA {
	tb.Helper()
	ca := &testCA{key: newTestKey(tb)}
	if parent == nil {
		parent = &testCA{cert: template, key: ca.key}
	}
	ca.cert = parent.issue(tb, template, ca.key.Public())
	return ca
}

func (ca *testCA) issue(tb testing.TB, template *x509.Certificate, public crypto.PublicKey) *x509.Certificate {
	tb.Helper()
	cert, err := tryIssue(ca, template, public)
	if err != nil {
		tb.Fatal(err)
	}
	return cert
}

func tryIssue(ca *testCA, template *x509.Certificate, public crypto.PublicKey) (*x509.Certificate, error) {
	der, err := x509.CreateCertificate(rand.Reader, template, ca.cert, public, ca.key)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

// pemText is how OpenBao writes a certificate: without a final newline.
func pemText(cert *x509.Certificate) string {
	return strings.TrimSuffix(string(encodeCertificate(cert)), "\n")
}

// fixture is one request and everything that leads to a good reply to it.
type fixture struct {
	request            Request
	root, intermediate *testCA
	key                *Key
	public             crypto.PublicKey    // what the certificate is over
	leaf               *x509.Certificate   // template
	issuer             *testCA             // of the leaf
	anchors            []*x509.Certificate // what the caller pins
	reply              func(leaf string, f *fixture) Reply
}

// newFixture is the seed's verifier: one name as common name, one more, two
// addresses. Making two CAs takes a millisecond.
func newFixture(tb testing.TB) *fixture {
	tb.Helper()
	key, err := NewKey(tb.Context(), ModeFile, nil)
	if err != nil {
		tb.Fatal(err)
	}
	f := &fixture{key: key, public: key.signer().Public()}
	f.request = Request{
		Name:       "verifier",
		CommonName: "verifier.keylime.example",
		DNS:        []string{"localhost"},
		IP:         []netip.Addr{netip.MustParseAddr("10.10.2.62"), netip.MustParseAddr("::1")},
		Usage:      ServerAuth,
		TTL:        24 * time.Hour,
	}
	f.root = newTestCA(tb, caTemplate("Root"), nil)
	f.intermediate = newTestCA(tb, caTemplate("Intermediate"), f.root)
	f.issuer, f.anchors = f.intermediate, []*x509.Certificate{f.root.cert}
	f.leaf = &x509.Certificate{
		SerialNumber: big.NewInt(2),
		Subject:      pkix.Name{CommonName: f.request.CommonName},
		DNSNames:     []string{"localhost", f.request.CommonName},
		IPAddresses:  []net.IP{net.ParseIP("::1"), net.IPv4(10, 10, 2, 62)},
		NotBefore:    now.Add(-30 * time.Second),
		NotAfter:     now.Add(24 * time.Hour),
		KeyUsage:     x509.KeyUsageDigitalSignature | x509.KeyUsageKeyAgreement,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	f.reply = func(leaf string, f *fixture) Reply {
		return Reply{Certificate: leaf, IssuingCA: pemText(f.intermediate.cert),
			CAChain: []string{pemText(f.intermediate.cert), pemText(f.root.cert)}}
	}
	return f
}

// withURI makes the request and the good certificate those of an X509-SVID.
func (f *fixture) withURI(tb testing.TB, id string) {
	tb.Helper()
	parsed, err := url.Parse(id)
	if err != nil {
		tb.Fatal(err)
	}
	f.request.URI = id
	f.leaf.URIs = []*url.URL{parsed}
}

// replaceIntermediate replaces the intermediate by one from template.
func (f *fixture) replaceIntermediate(tb testing.TB, mutate func(*x509.Certificate)) {
	tb.Helper()
	template := caTemplate("Intermediate")
	mutate(template)
	f.intermediate = newTestCA(tb, template, f.root)
	f.issuer = f.intermediate
}

func (f *fixture) verify(tb testing.TB) (*Issued, error) {
	tb.Helper()
	leaf := f.issuer.issue(tb, f.leaf, f.public)
	return Judge(f.reply(pemText(leaf), f), f.request, f.key.SPKI(), f.anchors, now)
}
