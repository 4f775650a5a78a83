// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"net"
	"slices"
	"testing"
	"time"
)

// A rotationSpec holds the templates for a CA rotation, and hooks that modify the resulting chain.
type rotationSpec struct {
	old, next   *x509.Certificate
	mutateCross func(*x509.Certificate)                                   // modifies the cross certificate's template
	chain       func(cas *rotationCAs, tb testing.TB) []*x509.Certificate // builds the chain to pass to Successors
}

// rotationCAs holds the certificates that were built from a rotationSpec.
type rotationCAs struct {
	old, intermediate, next *testCA
	cross                   *x509.Certificate
}

func constrainedCATemplate(name string) *x509.Certificate {
	template := caTemplate(name)
	template.PermittedDNSDomains = []string{"keylime.example", "localhost"}
	return template
}

func newRotationSpec() *rotationSpec {
	return &rotationSpec{old: constrainedCATemplate("Root"), next: constrainedCATemplate("Next"), mutateCross: func(*x509.Certificate) {},
		chain: func(cas *rotationCAs, _ testing.TB) []*x509.Certificate {
			return append(certsOf(cas.intermediate, cas.next), cas.cross)
		}}
}

func (spec *rotationSpec) build(tb testing.TB) *rotationCAs {
	tb.Helper()
	cas := &rotationCAs{old: newTestCA(tb, spec.old, nil), next: newTestCA(tb, spec.next, nil)}
	intermediate := constrainedCATemplate("Intermediate")
	cross := *spec.next
	intermediate.MaxPathLenZero = true
	cross.SerialNumber = CrossSerial(cas.next.cert)
	spec.mutateCross(&cross)
	cas.intermediate = newTestCA(tb, intermediate, cas.old)
	cas.cross = cas.old.issue(tb, &cross, cas.next.key.Public())
	return cas
}

func TestSuccessors(t *testing.T) {
	_, network, _ := net.ParseCIDR("10.0.0.0/8")
	withCrossCert := func(cross func(*rotationCAs, testing.TB) *x509.Certificate) func(*rotationSpec) {
		return func(spec *rotationSpec) {
			spec.chain = func(cas *rotationCAs, tb testing.TB) []*x509.Certificate {
				return append(certsOf(cas.intermediate, cas.next), cross(cas, tb))
			}
		}
	}
	withDomains := func(list ...string) func(*rotationSpec) {
		return func(spec *rotationSpec) { spec.next.PermittedDNSDomains = list }
	}
	for name, tc := range map[string]struct {
		wantSuccessor bool
		mutate        func(*rotationSpec)
	}{
		"announced":             {true, func(*rotationSpec) {}},
		"fewer names":           {true, withDomains("a.Keylime.example")},
		"names below":           {true, withDomains(".keylime.example")},
		"limits for the first":  {true, func(spec *rotationSpec) { spec.old.PermittedDNSDomains = nil }},
		"both sign leaves only": {true, func(spec *rotationSpec) { spec.old.MaxPathLenZero, spec.next.MaxPathLenZero = true, true }},
		"outlives the old root": {true, func(spec *rotationSpec) { spec.next.NotAfter = now.AddDate(10, 0, 0) }},
		"everything twice": {true, func(spec *rotationSpec) {
			spec.chain = func(cas *rotationCAs, _ testing.TB) []*x509.Certificate {
				return append(certsOf(cas.next, cas.next, cas.old), cas.cross, cas.cross)
			}
		}},
		"any name":             {false, withDomains()},
		"one name more":        {false, withDomains("localhost", "other.example")},
		"the domain above":     {false, withDomains("example")},
		"the same ending":      {false, withDomains("mykeylime.example")},
		"an empty name":        {false, withDomains("")},
		"the domain itself":    {false, func(spec *rotationSpec) { spec.old.PermittedDNSDomains[0] = ".keylime.example" }},
		"an excluded name":     {false, func(spec *rotationSpec) { spec.old.ExcludedDNSDomains = []string{"a.keylime.example"} }},
		"other addresses":      {false, func(spec *rotationSpec) { spec.old.PermittedIPRanges = []*net.IPNet{network} }},
		"excluded addresses":   {false, func(spec *rotationSpec) { spec.old.ExcludedIPRanges = []*net.IPNet{network} }},
		"other URIs":           {false, func(spec *rotationSpec) { spec.old.PermittedURIDomains = []string{"keylime.example"} }},
		"other mail":           {false, func(spec *rotationSpec) { spec.old.PermittedEmailAddresses = []string{"keylime.example"} }},
		"other usages":         {false, func(spec *rotationSpec) { spec.old.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} }},
		"old root has expired": {false, func(spec *rotationSpec) { spec.old.NotAfter = now.Add(-time.Second) }},
		"not valid yet":        {false, func(spec *rotationSpec) { spec.next.NotBefore = now.Add(time.Minute) }},
		"no CA":                {false, func(spec *rotationSpec) { spec.next.IsCA = false }},
		"the same name":        {false, func(spec *rotationSpec) { spec.next.Subject = spec.old.Subject }},
		"unknown and critical": {false, func(spec *rotationSpec) {
			spec.next.ExtraExtensions = []pkix.Extension{{Id: []int{1, 2, 3}, Critical: true, Value: []byte{5, 0}}}
		}},
		"cross is no CA": {false, func(spec *rotationSpec) { spec.mutateCross = func(c *x509.Certificate) { c.IsCA = false } }},
		"cross ends earlier": {false, func(spec *rotationSpec) {
			spec.mutateCross = func(c *x509.Certificate) { c.NotAfter = now.Add(time.Hour) }
		}},
		"cross has fewer names": {false, func(spec *rotationSpec) {
			spec.mutateCross = func(c *x509.Certificate) { c.PermittedDNSDomains = []string{"localhost"} }
		}},
		"cross has no CA below": {false, func(spec *rotationSpec) { spec.mutateCross = func(c *x509.Certificate) { c.MaxPathLenZero = true } }},
		"cross of another name": {false, func(spec *rotationSpec) {
			spec.mutateCross = func(c *x509.Certificate) { c.Subject.CommonName = "Other" }
		}},
		"cross without the mark": {false, func(spec *rotationSpec) {
			spec.mutateCross = func(c *x509.Certificate) { c.SerialNumber = spec.next.SerialNumber }
		}},
		"mark of another root with the same name and key": {false, func(spec *rotationSpec) {
			spec.chain = func(cas *rotationCAs, tb testing.TB) []*x509.Certificate {
				return []*x509.Certificate{cas.next.issue(tb, cas.next.cert, cas.next.key.Public()), cas.cross}
			}
		}},
		"an unlimited intermediate as a root": {false, func(spec *rotationSpec) {
			spec.chain = func(cas *rotationCAs, tb testing.TB) []*x509.Certificate {
				unlimitedCA := newTestCA(tb, constrainedCATemplate("Unlimited"), cas.old)
				return []*x509.Certificate{cas.intermediate.cert, unlimitedCA.issue(tb, unlimitedCA.cert, unlimitedCA.key.Public()), unlimitedCA.cert}
			}
		}},
		"no cross": {false, withCrossCert(func(cas *rotationCAs, _ testing.TB) *x509.Certificate { return cas.old.cert })},
		"cross of another key": {false, withCrossCert(func(cas *rotationCAs, tb testing.TB) *x509.Certificate {
			return cas.old.issue(tb, cas.cross, newTestKey(tb).Public())
		})},
		"cross by the intermediate": {false, withCrossCert(func(cas *rotationCAs, tb testing.TB) *x509.Certificate {
			return cas.intermediate.issue(tb, cas.cross, cas.next.key.Public())
		})},
		"cross by a root of the same name": {false, withCrossCert(func(cas *rotationCAs, tb testing.TB) *x509.Certificate {
			return newTestCA(tb, constrainedCATemplate("Root"), nil).issue(tb, cas.cross, cas.next.key.Public())
		})},
		"root not signed by its key": {false, func(spec *rotationSpec) {
			spec.chain = func(cas *rotationCAs, tb testing.TB) []*x509.Certificate {
				forgedCert := newTestCA(tb, constrainedCATemplate("Next"), nil).issue(tb, constrainedCATemplate("Next"), cas.next.key.Public())
				cross := constrainedCATemplate("Next")
				cross.SerialNumber = CrossSerial(forgedCert)
				return []*x509.Certificate{forgedCert, cas.old.issue(tb, cross, cas.next.key.Public())}
			}
		}},
		"the intermediate as a root": {false, func(spec *rotationSpec) {
			spec.chain = func(cas *rotationCAs, tb testing.TB) []*x509.Certificate {
				return []*x509.Certificate{cas.intermediate.issue(tb, cas.intermediate.cert, cas.intermediate.key.Public()), cas.intermediate.cert}
			}
		}},
		"too long": {false, func(spec *rotationSpec) {
			spec.chain = func(cas *rotationCAs, _ testing.TB) []*x509.Certificate {
				return append(slices.Repeat(certsOf(cas.next), maxBundleLen), cas.cross)
			}
		}},
	} {
		spec := newRotationSpec()
		tc.mutate(spec)
		cas := spec.build(t)
		chain := spec.chain(cas, t)
		var want []Rotation
		if tc.wantSuccessor {
			want = []Rotation{{cas.old.cert, cas.next.cert, cas.cross}}
		}
		if got := Successors(chain, certsOf(cas.old), now); !slices.Equal(got, want) || tc.wantSuccessor && !HasCrossSignedRoot(chain) {
			t.Errorf("%s: %d successors", name, len(got))
		}
	}
}

// The cross certificate's serial number is part of the protocol between omen and omen-agent, so its
// derivation must never change.
func TestCrossSerialIsStable(t *testing.T) {
	const want = "5856ed3980548aa3939ec7f03ca8859df6628afe"
	if got := CrossSerial(&x509.Certificate{Raw: []byte("root")}).Text(16); got != want {
		t.Errorf("CrossSerial = %s, want %s", got, want)
	}
}

// Clients that trust only the old root need the cross certificate, even if the host itself pins
// both roots.
func TestVerifyPrefersCrossSignedChain(t *testing.T) {
	f := newFixture(t)
	cas := newRotationSpec().build(t)
	f.issuer = newTestCA(t, caTemplate("Intermediate 2"), cas.next)
	f.anchors = certsOf(cas.old, cas.next)
	f.reply = func(leaf string, f *fixture) Reply {
		return Reply{Certificate: leaf, CAChain: []string{pemText(f.issuer.cert), pemText(cas.next.cert), pemText(cas.cross)}}
	}
	got, err := f.verify(t)
	if err != nil || !bytes.Equal(got.ChainPEM, EncodeCertificates([]*x509.Certificate{got.Leaf, f.issuer.cert, cas.cross})) {
		t.Errorf("%+v, %v", got, err)
	}
}

// FuzzSuccessors mutates a CA chain that endorses a new root. Successors must never return any root
// but the one that the pinned root has cross-signed.
func FuzzSuccessors(f *testing.F) {
	cas := newRotationSpec().build(f)
	f.Add(slices.Concat(cas.intermediate.cert.Raw, cas.next.cert.Raw, cas.cross.Raw))
	f.Add(slices.Concat(cas.cross.Raw, cas.cross.Raw, cas.old.cert.Raw))
	f.Fuzz(func(t *testing.T, der []byte) {
		chain, _ := x509.ParseCertificates(der)
		for _, s := range Successors(chain, certsOf(cas.old), now) {
			if !bytes.Equal(s.New.RawTBSCertificate, cas.next.cert.RawTBSCertificate) {
				t.Errorf("%q counts", s.New.Subject)
			}
		}
	})
}
