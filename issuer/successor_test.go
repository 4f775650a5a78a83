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

// A handover is the templates of a replacement, and what is done to its chain.
type handover struct {
	old, next *x509.Certificate
	cross     func(*x509.Certificate)                          // changes the copy of next that is signed
	chain     func(m *made, tb testing.TB) []*x509.Certificate // instead of the announced one
}

// made is the CAs of a handover.
type made struct {
	old, inter, next *authority
	cross            *x509.Certificate
}

func limited(name string) *x509.Certificate {
	template := caTemplate(name)
	template.PermittedDNSDomains = []string{"keylime.example", "localhost"}
	return template
}

func newHandover() *handover {
	return &handover{old: limited("Root"), next: limited("Next"), cross: func(*x509.Certificate) {},
		chain: func(m *made, _ testing.TB) []*x509.Certificate { return append(roots(m.inter, m.next), m.cross) }}
}

func (h *handover) make(tb testing.TB) *made {
	tb.Helper()
	m := &made{old: newAuthority(tb, h.old, nil), next: newAuthority(tb, h.next, nil)}
	inter, cross := limited("Intermediate"), *h.next
	inter.MaxPathLenZero = true
	cross.SerialNumber = CrossSerial(m.next.cert)
	h.cross(&cross)
	m.inter, m.cross = newAuthority(tb, inter, m.old), m.old.issue(tb, &cross, m.next.key.Public())
	return m
}

func TestSuccessors(t *testing.T) {
	_, network, _ := net.ParseCIDR("10.0.0.0/8")
	crossBy := func(cross func(*made, testing.TB) *x509.Certificate) func(*handover) {
		return func(h *handover) {
			h.chain = func(m *made, tb testing.TB) []*x509.Certificate { return append(roots(m.inter, m.next), cross(m, tb)) }
		}
	}
	names := func(list ...string) func(*handover) { return func(h *handover) { h.next.PermittedDNSDomains = list } }
	for name, row := range map[string]struct {
		counts bool
		bend   func(*handover)
	}{
		"announced":             {true, func(*handover) {}},
		"fewer names":           {true, names("a.Keylime.example")},
		"names below":           {true, names(".keylime.example")},
		"limits for the first":  {true, func(h *handover) { h.old.PermittedDNSDomains = nil }},
		"both sign leaves only": {true, func(h *handover) { h.old.MaxPathLenZero, h.next.MaxPathLenZero = true, true }},
		"outlives the old root": {true, func(h *handover) { h.next.NotAfter = now.AddDate(10, 0, 0) }},
		"everything twice": {true, func(h *handover) {
			h.chain = func(m *made, _ testing.TB) []*x509.Certificate {
				return append(roots(m.next, m.next, m.old), m.cross, m.cross)
			}
		}},
		"any name":             {false, names()},
		"one name more":        {false, names("localhost", "other.example")},
		"the domain above":     {false, names("example")},
		"the same ending":      {false, names("mykeylime.example")},
		"an empty name":        {false, names("")},
		"the domain itself":    {false, func(h *handover) { h.old.PermittedDNSDomains[0] = ".keylime.example" }},
		"an excluded name":     {false, func(h *handover) { h.old.ExcludedDNSDomains = []string{"a.keylime.example"} }},
		"other addresses":      {false, func(h *handover) { h.old.PermittedIPRanges = []*net.IPNet{network} }},
		"excluded addresses":   {false, func(h *handover) { h.old.ExcludedIPRanges = []*net.IPNet{network} }},
		"other URIs":           {false, func(h *handover) { h.old.PermittedURIDomains = []string{"keylime.example"} }},
		"other mail":           {false, func(h *handover) { h.old.PermittedEmailAddresses = []string{"keylime.example"} }},
		"other usages":         {false, func(h *handover) { h.old.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} }},
		"old root has expired": {false, func(h *handover) { h.old.NotAfter = now.Add(-time.Second) }},
		"not valid yet":        {false, func(h *handover) { h.next.NotBefore = now.Add(time.Minute) }},
		"no CA":                {false, func(h *handover) { h.next.IsCA = false }},
		"the same name":        {false, func(h *handover) { h.next.Subject = h.old.Subject }},
		"unknown and critical": {false, func(h *handover) {
			h.next.ExtraExtensions = []pkix.Extension{{Id: []int{1, 2, 3}, Critical: true, Value: []byte{5, 0}}}
		}},
		"cross is no CA":     {false, func(h *handover) { h.cross = func(c *x509.Certificate) { c.IsCA = false } }},
		"cross ends earlier": {false, func(h *handover) { h.cross = func(c *x509.Certificate) { c.NotAfter = now.Add(time.Hour) } }},
		"cross has fewer names": {false, func(h *handover) {
			h.cross = func(c *x509.Certificate) { c.PermittedDNSDomains = []string{"localhost"} }
		}},
		"cross has no CA below": {false, func(h *handover) { h.cross = func(c *x509.Certificate) { c.MaxPathLenZero = true } }},
		"cross of another name": {false, func(h *handover) { h.cross = func(c *x509.Certificate) { c.Subject.CommonName = "Other" } }},
		"cross without the mark": {false, func(h *handover) {
			h.cross = func(c *x509.Certificate) { c.SerialNumber = h.next.SerialNumber }
		}},
		"mark of another root with the same name and key": {false, func(h *handover) {
			h.chain = func(m *made, tb testing.TB) []*x509.Certificate {
				return []*x509.Certificate{m.next.issue(tb, m.next.cert, m.next.key.Public()), m.cross}
			}
		}},
		"an unlimited intermediate as a root": {false, func(h *handover) {
			h.chain = func(m *made, tb testing.TB) []*x509.Certificate {
				unlimited := newAuthority(tb, limited("Unlimited"), m.old)
				return []*x509.Certificate{m.inter.cert, unlimited.issue(tb, unlimited.cert, unlimited.key.Public()), unlimited.cert}
			}
		}},
		"no cross": {false, crossBy(func(m *made, _ testing.TB) *x509.Certificate { return m.old.cert })},
		"cross of another key": {false, crossBy(func(m *made, tb testing.TB) *x509.Certificate {
			return m.old.issue(tb, m.cross, newTestKey(tb).Public())
		})},
		"cross by the intermediate": {false, crossBy(func(m *made, tb testing.TB) *x509.Certificate {
			return m.inter.issue(tb, m.cross, m.next.key.Public())
		})},
		"cross by a root of the same name": {false, crossBy(func(m *made, tb testing.TB) *x509.Certificate {
			return newAuthority(tb, limited("Root"), nil).issue(tb, m.cross, m.next.key.Public())
		})},
		"root not signed by its key": {false, func(h *handover) {
			h.chain = func(m *made, tb testing.TB) []*x509.Certificate {
				forged, cross := newAuthority(tb, limited("Next"), nil).issue(tb, limited("Next"), m.next.key.Public()), limited("Next")
				cross.SerialNumber = CrossSerial(forged)
				return []*x509.Certificate{forged, m.old.issue(tb, cross, m.next.key.Public())}
			}
		}},
		"the intermediate as a root": {false, func(h *handover) {
			h.chain = func(m *made, tb testing.TB) []*x509.Certificate {
				return []*x509.Certificate{m.inter.issue(tb, m.inter.cert, m.inter.key.Public()), m.inter.cert}
			}
		}},
		"too long": {false, func(h *handover) {
			h.chain = func(m *made, _ testing.TB) []*x509.Certificate {
				return append(slices.Repeat(roots(m.next), maxBundle), m.cross)
			}
		}},
	} {
		h := newHandover()
		row.bend(h)
		m := h.make(t)
		chain := h.chain(m, t)
		var want []Succession
		if row.counts {
			want = []Succession{{m.old.cert, m.next.cert, m.cross}}
		}
		if got := Successors(chain, roots(m.old), now); !slices.Equal(got, want) || row.counts && !Announces(chain) {
			t.Errorf("%s: %d successors", name, len(got))
		}
	}
}

// The mark is part of the protocol between omen and omen-agent, and must never change.
func TestCrossSerialIsStable(t *testing.T) {
	const want = "5856ed3980548aa3939ec7f03ca8859df6628afe"
	if got := CrossSerial(&x509.Certificate{Raw: []byte("root")}).Text(16); got != want {
		t.Errorf("CrossSerial = %s, want %s", got, want)
	}
}

// Clients that have only the old root need the cross certificate, also from a host that has both.
func TestLongestChain(t *testing.T) {
	w, m := newWorld(t), newHandover().make(t)
	w.issuer, w.anchors = newAuthority(t, caTemplate("Intermediate 2"), m.next), roots(m.old, m.next)
	w.reply = func(leaf string, w *world) Reply {
		return Reply{Certificate: leaf, CAChain: []string{pemText(w.issuer.cert), pemText(m.next.cert), pemText(m.cross)}}
	}
	got, err := w.judge(t)
	if err != nil || !bytes.Equal(got.ChainPEM, EncodeCertificates([]*x509.Certificate{got.Leaf, w.issuer.cert, m.cross})) {
		t.Errorf("%+v, %v", got, err)
	}
}

// FuzzSuccessors changes the bytes of an announcement. Only the key that the pinned root has signed may count.
func FuzzSuccessors(f *testing.F) {
	m := newHandover().make(f)
	f.Add(slices.Concat(m.inter.cert.Raw, m.next.cert.Raw, m.cross.Raw))
	f.Add(slices.Concat(m.cross.Raw, m.cross.Raw, m.old.cert.Raw))
	f.Fuzz(func(t *testing.T, der []byte) {
		chain, _ := x509.ParseCertificates(der)
		for _, s := range Successors(chain, roots(m.old), now) {
			if !bytes.Equal(s.New.RawTBSCertificate, m.next.cert.RawTBSCertificate) {
				t.Errorf("%q counts", s.New.Subject)
			}
		}
	})
}
