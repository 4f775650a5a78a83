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

	"funlab.casa/omen/internal/util/x509util"
)

var now = time.Date(2026, 11, 24, 12, 0, 0, 0, time.UTC)

// A testCA is a CA certificate with its private key.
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

// caTemplate returns a template for a CA that is valid from a year before now until five years
// after.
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

// newTestCA creates a CA from template. It is signed by parent, or self-signed if parent is nil.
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

// pemText encodes cert as OpenBao does, as PEM without a final newline.
func pemText(cert *x509.Certificate) string {
	return strings.TrimSuffix(x509util.EncodePEM(cert), "\n")
}

// A fixture holds a request and everything that is needed to build a valid reply to it.
type fixture struct {
	request            Request
	root, intermediate *testCA
	key                *Key
	public             crypto.PublicKey    // the public key to put in the leaf
	leaf               *x509.Certificate   // the template for the leaf
	issuer             *testCA             // the CA that signs the leaf
	anchors            []*x509.Certificate // the pinned roots
	reply              func(leaf string, f *fixture) Reply
}

// newFixture returns a fixture for a Keylime verifier's certificate, with a common name, one more
// DNS name and two IP addresses. It creates two new CAs, which takes about a millisecond.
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
	f.issuer = f.intermediate
	f.anchors = []*x509.Certificate{f.root.cert}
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

// addSPIFFEID adds a SPIFFE ID to both the request and the leaf template.
func (f *fixture) addSPIFFEID(tb testing.TB, id string) {
	tb.Helper()
	parsed, err := url.Parse(id)
	if err != nil {
		tb.Fatal(err)
	}
	f.request.URI = id
	f.leaf.URIs = []*url.URL{parsed}
}

// replaceIntermediate replaces the intermediate with a new CA, whose template mutate can modify.
func (f *fixture) replaceIntermediate(tb testing.TB, mutate func(*x509.Certificate)) {
	tb.Helper()
	template := caTemplate("Intermediate")
	mutate(template)
	f.intermediate = newTestCA(tb, template, f.root)
	f.issuer = f.intermediate
}

func (f *fixture) verify(tb testing.TB) (*Issued, error) {
	tb.Helper()
	// The leaf stays unparsed, so that Verify also gets a certificate that crypto/x509 refuses.
	der, err := x509.CreateCertificate(rand.Reader, f.leaf, f.issuer.cert, f.public, f.issuer.key)
	if err != nil {
		tb.Fatal(err)
	}
	return Verify(f.reply(pemText(&x509.Certificate{Raw: der}), f), f.request, f.key.SPKI(), f.anchors, now)
}
