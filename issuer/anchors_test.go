// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"math/big"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/util/x509util"
)

func certsOf(cas ...*testCA) []*x509.Certificate {
	var list []*x509.Certificate
	for _, a := range cas {
		list = append(list, a.cert)
	}
	return list
}

// useClientRootCA changes the fixture to request a client certificate that is signed directly by a
// root CA. The reply includes the root certificate, as a reply from OpenBao does.
func (f *fixture) useClientRootCA(tb testing.TB) *testCA {
	tb.Helper()
	clientCA := newTestCA(tb, caTemplate("Clients"), nil)
	f.request.Usage = ClientAuth
	f.request.DNS = nil
	f.request.IP = nil
	f.leaf.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	f.leaf.DNSNames = []string{f.request.CommonName}
	f.leaf.IPAddresses = nil
	f.issuer = clientCA
	f.anchors = certsOf(clientCA)
	f.reply = func(leaf string, _ *fixture) Reply {
		return Reply{Certificate: leaf, IssuingCA: pemText(clientCA.cert), CAChain: []string{pemText(clientCA.cert)}}
	}
	return clientCA
}

// Without an intermediate, the certificate file holds only the leaf, and the CA file only the root.
func TestVerifyAcceptsLeafIssuedByRoot(t *testing.T) {
	f := newFixture(t)
	clientCA := f.useClientRootCA(t)
	got, err := f.verify(t)
	if err != nil {
		t.Fatal(err)
	}
	checkIssuedFiles(t, f, got)
	if string(got.ChainPEM) != x509util.EncodePEM(got.Leaf) || string(got.CAPEM) != x509util.EncodePEM(clientCA.cert) {
		t.Errorf("chain:\n%sCA:\n%s", got.ChainPEM, got.CAPEM)
	}
}

// During a CA rotation, two roots are pinned. Chains to either root are accepted, and their CA
// files differ only in the intermediates.
func TestVerifyAcceptsEitherPinnedRoot(t *testing.T) {
	for name, mutate := range map[string]func(t *testing.T, f *fixture, next *testCA){
		"leaf of the old": func(*testing.T, *fixture, *testCA) {},
		"leaf of the new": func(t *testing.T, f *fixture, next *testCA) {
			f.intermediate = newTestCA(t, caTemplate("Intermediate 2"), next)
			f.issuer = f.intermediate
			f.root = next
		},
		"new root signed by the old": func(t *testing.T, f *fixture, next *testCA) {
			f.intermediate = newTestCA(t, caTemplate("Intermediate 2"), next)
			f.issuer = f.intermediate
			crossCert := f.root.issue(t, caTemplate("Next"), next.key.Public())
			f.reply = func(leaf string, f *fixture) Reply {
				return Reply{Certificate: leaf, CAChain: []string{pemText(f.intermediate.cert), pemText(crossCert)}}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			next := newTestCA(t, caTemplate("Next"), nil)
			f.anchors = certsOf(f.root, next)
			mutate(t, f, next)
			got, err := f.verify(t)
			if err != nil {
				t.Fatal(err)
			}
			checkIssuedFiles(t, f, got)
			if want := EncodeCertificates(slices.Concat(certsOf(f.intermediate), got.Authorities[1:len(got.Authorities)-1], f.anchors)); !bytes.Equal(got.CAPEM, want) {
				t.Errorf("CA file:\n%s", got.CAPEM)
			}
		})
	}
}

func TestVerifyRejectsWrongAnchors(t *testing.T) {
	runRejectionCases(t, []rejectionCase{
		{"client of the small CA for a server", RuleUsage, func(t *testing.T, f *fixture) {
			request := f.request
			f.useClientRootCA(t)
			f.request = request
		}},
		{"server of the small CA, its root sent", RuleAnchor, func(t *testing.T, f *fixture) {
			request := f.request
			leaf := *f.leaf
			pinned := f.anchors
			f.useClientRootCA(t)
			f.request = request
			f.leaf = &leaf
			f.anchors = pinned
		}},
		{"server of the small CA", RuleChain, func(t *testing.T, f *fixture) {
			f.issuer = newTestCA(t, caTemplate("Clients"), nil)
			f.reply = func(leaf string, _ *fixture) Reply { return Reply{Certificate: leaf} }
		}},
		{"client of the servers' CA", RuleChain, func(t *testing.T, f *fixture) {
			intermediate := f.intermediate
			f.useClientRootCA(t)
			f.issuer = intermediate
			f.reply = func(leaf string, _ *fixture) Reply {
				return Reply{Certificate: leaf, IssuingCA: pemText(intermediate.cert)}
			}
		}},
		{"a root that is not pinned any more", RuleChain, func(t *testing.T, f *fixture) {
			f.anchors = certsOf(newTestCA(t, caTemplate("Next"), nil))
			mutateReply(func(r *Reply, _ *fixture) { r.CAChain = r.CAChain[:1] })(t, f)
		}},
		{"neither of two", RuleChain, func(t *testing.T, f *fixture) {
			f.anchors = certsOf(newTestCA(t, caTemplate("Next"), nil), newTestCA(t, caTemplate("Root"), nil))
			mutateReply(func(r *Reply, _ *fixture) { r.CAChain = r.CAChain[:1] })(t, f)
		}},
	})
}

func TestParseAnchorsAndBundle(t *testing.T) {
	var fiveRoots []*testCA
	for range 5 {
		fiveRoots = append(fiveRoots, newTestCA(t, caTemplate("Root"), nil))
	}
	root := fiveRoots[0]
	intermediate := newTestCA(t, caTemplate("Intermediate"), root)
	leaf := newTestCA(t, &x509.Certificate{SerialNumber: big.NewInt(3), Subject: pkix.Name{CommonName: "x"}}, nil)
	encoded := func(list ...*testCA) []byte { return EncodeCertificates(certsOf(list...)) }
	concat := func(encoded []byte, more string) []byte { return append(encoded, more...) }
	for name, tc := range map[string]struct {
		encoded              []byte
		roots, intermediates int  // expected counts from ParseBundle
		wantAnchorsOK        bool // whether ParseAnchors accepts the text
	}{
		"one root":              {encoded: encoded(root), roots: 1, wantAnchorsOK: true},
		"four roots":            {encoded: encoded(fiveRoots[:4]...), roots: 4, wantAnchorsOK: true},
		"no final newline":      {encoded: bytes.TrimSpace(encoded(root, fiveRoots[1])), roots: 2, wantAnchorsOK: true},
		"white space around":    {encoded: concat([]byte("\r\n"), string(encoded(root, fiveRoots[1]))+" \n\n"), roots: 2, wantAnchorsOK: true},
		"intermediate and root": {encoded: encoded(intermediate, root), roots: 1, intermediates: 1},
		"five roots":            {encoded: encoded(fiveRoots...)},
		"empty":                 {},
		"intermediate alone":    {encoded: encoded(intermediate)},
		"no CA":                 {encoded: encoded(root, leaf)},
		"comment":               {encoded: concat([]byte("# root\n"), string(encoded(root))), roots: 1, wantAnchorsOK: true},
		"comment between":       {encoded: concat(encoded(root), "# next\n"+string(encoded(fiveRoots[1]))), roots: 2, wantAnchorsOK: true},
		"joined by cat":         {encoded: concat(bytes.TrimSpace(encoded(root)), string(encoded(fiveRoots[1]))), roots: 2, wantAnchorsOK: true},
		"key behind":            {encoded: concat(encoded(root), "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n")},
		"cut short":             {encoded: encoded(root, fiveRoots[1])[:len(encoded(root))+100]},
	} {
		anchors, err := ParseAnchors(tc.encoded)
		if (err == nil) != tc.wantAnchorsOK || tc.wantAnchorsOK && !bytes.Equal(EncodeCertificates(anchors), EncodeCertificates(anchors[:tc.roots])) {
			t.Errorf("%s: %d anchors, %v", name, len(anchors), err)
		}
		got, intermediates, err := ParseBundle(tc.encoded)
		if (err == nil) != (tc.roots > 0) || len(got) != tc.roots || len(intermediates) != tc.intermediates {
			t.Errorf("%s: bundle of %d roots and %d intermediates, %v", name, len(got), len(intermediates), err)
		}
	}
	_, err := ParseAnchors(encoded(root, fiveRoots[1], root))
	var verifyErr *VerificationError
	if !errors.As(err, &verifyErr) || verifyErr.Rule != RuleAnchor || !strings.Contains(err.Error(), "twice") {
		t.Errorf("one root twice: %v", err)
	}
}
