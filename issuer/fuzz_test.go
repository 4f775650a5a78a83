// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"bytes"
	"crypto/x509/pkix"
	"encoding/asn1"
	"net"
	"slices"
	"strings"
	"testing"
)

// FuzzVerify passes arbitrary replies to Verify. Verify must not panic, and any certificate that it
// accepts must match the request, as parsed by crypto/x509.
func FuzzVerify(f *testing.F) {
	fx := newFixture(f)
	good := fx.reply(pemText(fx.issuer.issue(f, fx.leaf, fx.public)), fx)
	f.Add(good.Certificate, good.IssuingCA, strings.Join(good.CAChain, "|"))
	f.Add(good.Certificate, "", good.IssuingCA)
	f.Add(good.IssuingCA, good.Certificate, good.Certificate)
	f.Add("-----BEGIN CERTIFICATE-----\n\n-----END CERTIFICATE-----", "", "")
	f.Add("", "", "|||||||||||")
	f.Fuzz(func(t *testing.T, certificate, issuing, chain string) {
		reply := Reply{Certificate: certificate, IssuingCA: issuing, CAChain: strings.Split(chain, "|")}
		got, err := Verify(reply, fx.request, fx.key.SPKI(), fx.anchors, now)
		if (got == nil) == (err == nil) {
			t.Fatalf("result %v with error %v", got, err)
		}
		if got != nil {
			checkMatchesRequest(t, fx, got)
		}
	})
}

// FuzzVerifyNames passes Verify certificates that are signed by a trusted CA, but have arbitrary
// bytes as their subjectAltName.
func FuzzVerifyNames(f *testing.F) {
	fx := newFixture(f)
	good, err := asn1.Marshal(validSANEntries(fx.request))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(good)
	f.Add(append(slices.Clone(good), 0))
	f.Add([]byte{0x30, 0})
	f.Add([]byte{0x30, 0x0c, 0x82, 0x0a, 'l', 'o', 'c', 'a', 'l', 'h', 'o', 's', 't', 0})
	f.Fuzz(func(t *testing.T, value []byte) {
		leaf := *fx.leaf
		leaf.ExtraExtensions = []pkix.Extension{{Id: oidSubjectAltName, Value: value}}
		cert, err := tryIssue(fx.issuer, &leaf, fx.public)
		if err != nil {
			return // crypto/x509 rejects the extension
		}
		got, err := Verify(fx.reply(pemText(cert), fx), fx.request, fx.key.SPKI(), fx.anchors, now)
		if err == nil {
			checkMatchesRequest(t, fx, got)
		}
	})
}

func checkMatchesRequest(t *testing.T, f *fixture, got *Issued) {
	t.Helper()
	leaf := got.Leaf
	if !bytes.Equal(leaf.RawSubjectPublicKeyInfo, f.key.SPKI()) {
		t.Error("another key")
	}
	names := slices.Sorted(slices.Values(leaf.DNSNames))
	if !slices.Equal(names, slices.Sorted(slices.Values(f.leaf.DNSNames))) {
		t.Errorf("DNS names %q", names)
	}
	compareIPs := func(a, b net.IP) int { return strings.Compare(a.String(), b.String()) }
	if !slices.EqualFunc(slices.SortedFunc(slices.Values(leaf.IPAddresses), compareIPs),
		slices.SortedFunc(slices.Values(f.leaf.IPAddresses), compareIPs), net.IP.Equal) {
		t.Errorf("addresses %v", leaf.IPAddresses)
	}
	if len(leaf.EmailAddresses)+len(leaf.URIs) != 0 {
		t.Errorf("e-mail %v, URIs %v", leaf.EmailAddresses, leaf.URIs)
	}
}
