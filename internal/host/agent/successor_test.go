// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"log/slog"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/issuer"
)

func sure[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

func succeeds(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// An heir is a host with a certificate "web" of pki_int, and Keylime's tenant of pki_clients.
type heir struct {
	*Agent
	t    *testing.T
	sign func(c *config.Certificate, key *issuer.Key, request issuer.Request) issuer.Reply
}

func newHeir(t *testing.T, root, clients *x509.Certificate) *heir {
	t.Helper()
	a, _ := several(t)
	h := &heir{Agent: a, t: t}
	c := a.config
	c.Certificates = c.Certificates[:2]
	c.PKI = config.PKI{Path: "pki_int", Anchor: h.pin("root.pem", root)}
	c.Keylime = config.Keylime{ClientCA: h.pin("clients.pem", clients), ServerCA: h.pin("servers.pem", root), ClientPath: "pki_absent"}
	c.Certificates[0].Path, c.Certificates[0].Anchor = "pki_clients", c.Keylime.ClientCA
	c.Certificates[1].Path, c.Certificates[1].Anchor = c.PKI.Path, c.PKI.Anchor
	return h
}

func (h *heir) pin(name string, cas ...*x509.Certificate) string {
	path := filepath.Join(h.root(), "etc/omen-agent", name)
	place(h.t, path, string(issuer.EncodeCertificates(cas)))
	return path
}

// renew is a renewal without TPM and login.
func (h *heir) renew(only ...string) {
	t := h.t
	t.Helper()
	succeeds(t, h.loadTrust())
	r := h.ordered(t, only...)
	var all []*signing
	for _, o := range r.orders {
		request := issuer.Request{Name: o.cert.Name, CommonName: "web.example.test", Usage: issuer.ClientAuth, TTL: time.Hour}
		all = append(all, &signing{o, request, h.sign(o.cert, o.key, request)})
	}
	succeeds(t, r.followRotation(t.Context(), chainsOf(all)))
	succeeds(t, each(all, r.judge))
	sure(r.deploy(t.Context()))(t)
}

func namesOf(cas []*x509.Certificate) string {
	var names []string
	for _, ca := range cas {
		name := ca.Subject.CommonName
		if strings.HasPrefix(name, "R") && !keypair.IsRoot(ca) {
			name = "cross"
		}
		names = append(names, name)
	}
	return strings.Join(names, " ")
}

// has wants the certificates of a file below /etc, by their names.
func (h *heir) has(file, want string) {
	h.t.Helper()
	text := sure(os.ReadFile(filepath.Join(h.root(), "etc", file)))(h.t)
	if got := namesOf(sure(keypair.ParseCertificates(text))(h.t)); got != want {
		h.t.Errorf("%s has %q, not %q", file, got, want)
	}
}

// looks wants a look to find that the CAs have changed or not, and to report these roots.
func (h *heir) looks(changed bool, roots ...*x509.Certificate) {
	h.t.Helper()
	succeeds(h.t, h.loadTrust())
	s := h.State()
	for _, c := range s.Certificates {
		if c.otherTrust != changed || c.Leaf.Chain != nil {
			h.t.Errorf("%s: other CAs: %t, chain: %v", c.Name, c.otherTrust, c.Leaf.Chain)
		}
	}
	if !slices.Equal(h.reportOf(s).Roots, digestsOf(roots)) {
		h.t.Errorf("reports %q, not %q", namesOf(h.installedRoots(s)), namesOf(roots))
	}
}

// A dynasty is two generations of a CA, and what its mounts show.
type dynasty struct {
	roots, intermediates [2]*x509.Certificate
	cross, clients       *x509.Certificate
	keys                 map[*x509.Certificate]*ecdsa.PrivateKey
	shown                trust.Chains
}

func newDynasty(t *testing.T) (*dynasty, *heir) {
	t.Helper()
	d := &dynasty{keys: map[*x509.Certificate]*ecdsa.PrivateKey{}}
	add := func(name string, parent *x509.Certificate) *x509.Certificate {
		ca, key := newCA(t, name, parent, d.keys[parent])
		d.keys[ca] = key
		return ca
	}
	d.roots, d.clients = [2]*x509.Certificate{add("R1", nil), add("R2", nil)}, add("C1", nil)
	d.intermediates = [2]*x509.Certificate{add("I1", d.roots[0]), add("I2", d.roots[1])}
	marked := *d.roots[1]
	marked.SerialNumber = issuer.CrossSerial(d.roots[1])
	d.cross = d.issue(t, &marked, d.roots[0], marked.PublicKey)
	d.shown = trust.Chains{"pki_clients": {d.clients}, "pki_int": {d.intermediates[0], d.roots[0]}}
	h := newHeir(t, d.roots[0], d.clients)
	h.sign = func(c *config.Certificate, key *issuer.Key, request issuer.Request) issuer.Reply {
		leaf := d.issue(t, &x509.Certificate{
			SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: request.CommonName}, DNSNames: []string{request.CommonName},
			NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().Add(30 * time.Minute),
			KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		}, d.shown[c.Path][0], sure(x509.ParsePKIXPublicKey(key.SPKI()))(t))
		reply := issuer.Reply{Certificate: string(issuer.EncodeCertificates([]*x509.Certificate{leaf}))}
		for i := range d.shown[c.Path] {
			reply.CAChain = append(reply.CAChain, string(issuer.EncodeCertificates(d.shown[c.Path][i:i+1])))
		}
		return reply
	}
	h.renew()
	return d, h
}

func (d *dynasty) issue(t *testing.T, template, by *x509.Certificate, key any) *x509.Certificate {
	t.Helper()
	return sure(x509.ParseCertificate(sure(x509.CreateCertificate(rand.Reader, template, by, key, d.keys[by]))(t)))(t)
}

func (d *dynasty) announce() trust.Chains {
	return d.show(d.intermediates[0], d.intermediates[1], d.roots[1], d.cross)
}
func (d *dynasty) change() trust.Chains {
	return d.show(d.intermediates[1], d.roots[1], d.cross, d.roots[0])
}
func (d *dynasty) finish() trust.Chains { return d.show(d.intermediates[1], d.roots[1]) }

func (d *dynasty) show(chain ...*x509.Certificate) trust.Chains {
	d.shown["pki_int"] = chain
	return d.shown
}

// The old root goes only when nothing speaks against it.
func TestOldRootStays(t *testing.T) {
	for name, row := range map[string]struct {
		want string
		bend func(*dynasty, *heir)
	}{
		"replaced":             {"R2", func(*dynasty, *heir) {}},
		"cross is still there": {"R1 R2", func(d *dynasty, _ *heir) { d.show(d.intermediates[1], d.roots[1], d.cross) }},
		"withdrawn":            {"R1 R2", func(d *dynasty, _ *heir) { d.show(d.intermediates[0], d.roots[0]) }},
		"a stranger issues":    {"R1 R2", func(d *dynasty, _ *heir) { d.show(d.clients, d.roots[1]) }},
		"no answer":            {"R1 R2", func(d *dynasty, _ *heir) { delete(d.shown, "pki_int") }},
		"it is ca_file too":    {"R1 R2", func(_ *dynasty, h *heir) { h.config.OpenBao.CAFile = h.config.PKI.Anchor }},
		"record is damaged":    {"R1 R2", func(_ *dynasty, h *heir) { place(t, filepath.Join(h.tpm.StateDir, trust.RotationsFile), `[null,{}]`) }},
		"pinned for others":    {"C1 R2", func(d *dynasty, h *heir) { h.pin("root.pem", d.roots[0], d.clients, d.roots[1]) }},
		"another mount uses it": {"R1 R2", func(d *dynasty, h *heir) {
			h.config.Certificates = append(h.config.Certificates, config.Certificate{Name: "db", Profile: config.General, Path: "pki_db", Anchor: h.config.PKI.Anchor})
			d.shown["pki_db"] = d.intermediates[:1]
		}},
		"a certificate needs it": {"R1 R2", func(d *dynasty, h *heir) {
			d.announce()
			h.renew("web")
			d.finish()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			d, h := newDynasty(t)
			d.change()
			h.renew("web")
			h.has("web/omen/web.crt", "web.example.test I2 cross")
			d.finish()
			row.bend(d, h)
			succeeds(t, h.trustTracker().Follow(d.shown))
			h.has("omen-agent/root.pem", row.want)
		})
	}
}

// The holder of an intermediate's key can self-sign it, and present the intermediate as the cross certificate.
func TestSelfSignedIntermediateIsIgnored(t *testing.T) {
	d, h := newDynasty(t)
	var logged strings.Builder
	h.log = slog.New(slog.NewTextHandler(&logged, nil))
	intermediate := d.intermediates[0]
	twin := d.issue(t, intermediate, intermediate, intermediate.PublicKey)
	succeeds(t, h.trustTracker().Follow(d.show(intermediate, twin)))
	h.has("omen-agent/root.pem", "R1")
	if !strings.Contains(logged.String(), "ignoring an announced root") {
		t.Errorf("the log has no warning: %s", &logged)
	}
}

func TestUnreadableSuccessionRecordIsKept(t *testing.T) {
	d, h := newDynasty(t)
	succeeds(t, h.trustTracker().Follow(d.change()))
	h.renew()
	record := filepath.Join(h.tpm.StateDir, trust.RotationsFile)
	succeeds(t, os.Rename(record, record+".away"))
	succeeds(t, os.Symlink(trust.RotationsFile, record)) // opening it fails with ELOOP
	if err := h.trustTracker().Follow(d.finish()); !errors.Is(err, syscall.ELOOP) {
		t.Errorf("follow returned %v, want the read error", err)
	}
	sure(os.Lstat(record))(t)

	succeeds(t, os.Rename(record+".away", record))
	succeeds(t, h.trustTracker().Follow(d.finish()))
	h.has("omen-agent/root.pem", "R2")
}

// A file that cannot be written stops no renewal, and the operator is not told that the host is ready.
func TestSuccessorCannotBeAdded(t *testing.T) {
	d, h := newDynasty(t)
	full := []*x509.Certificate{d.roots[0]}
	for _, name := range []string{"A", "B", "C"} {
		ca, _ := newCA(t, name, nil, nil)
		full = append(full, ca)
	}
	h.pin("root.pem", full...)
	d.change()
	h.renew()
	h.looks(false, append(full, d.clients)...)
	if said := h.Remarks(); len(said) != 1 || !strings.Contains(said[0], `root.pem cannot follow the CA from "R1" to "R2": it would have too many`) {
		t.Errorf("remarks %q", said)
	}
	succeeds(t, os.Chmod(h.pin("root.pem", d.roots[0]), 0o640))
	h.renew()
	h.looks(false, d.roots[0], d.roots[1], d.clients)
	if mode := sure(os.Stat(h.config.PKI.Anchor))(t).Mode(); mode != 0o640 || len(h.Remarks()) > 0 {
		t.Errorf("mode %s, remarks %q", mode, h.Remarks())
	}
}

// A verifier knows both intermediates while agents may have either, and its chain suits an agent that
// pushes until that has had its check-in.
func TestSuccessorAndVerifier(t *testing.T) {
	d, h := newDynasty(t)
	h.config.Keylime.ServerCA = ""
	server := config.Certificate{Name: "verifier", Profile: "keylime-verifier", Path: "pki_int", Anchor: h.config.PKI.Anchor}
	want := func(shown trust.Chains, trusted, chain string) {
		t.Helper()
		succeeds(t, h.trustTracker().Follow(shown))
		succeeds(t, h.loadTrust())
		more := h.chainOf(&order{cert: &server, issued: &issuer.Issued{Authorities: d.roots[1:]}})
		for text, want := range map[*[]byte]string{&h.install.Trust.Servers: trusted, &more: chain} {
			if got := namesOf(sure(keypair.ParseCertificates(*text))(t)); got != want {
				t.Errorf("%q, not %q", got, want)
			}
		}
	}
	h.config.Certificates = []config.Certificate{server}
	want(d.announce(), "I1 I2", "cross")
	want(d.change(), "I1 I2", "cross")
	want(d.finish(), "", "cross")
	h.now = func() time.Time { return time.Now().Add(trust.CrossCertificateGrace + time.Minute) }
	want(d.finish(), "", "")
	if h.trust.Rotating() {
		t.Error("the rotation is still recorded")
	}
}
