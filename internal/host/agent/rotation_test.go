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

	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/issuer"
)

// A trustFixture is an agent with the certificate "web" from pki_int, and a Keylime tenant
// certificate from pki_clients.
type trustFixture struct {
	*Agent
	t    *testing.T
	sign func(c *config.Certificate, key *issuer.Key, request issuer.Request) issuer.Reply
}

func newTrustFixture(t *testing.T, root, clients *x509.Certificate) *trustFixture {
	t.Helper()
	a, _ := newAgentWithThreeSets(t)
	f := &trustFixture{Agent: a, t: t}
	c := a.config
	c.Certificates = c.Certificates[:2]
	c.PKI = config.PKI{Path: "pki_int", Anchor: f.pinCAs("root.pem", root)}
	c.Keylime = config.Keylime{ClientCA: f.pinCAs("clients.pem", clients), ServerCA: f.pinCAs("servers.pem", root), ClientPath: "pki_absent"}
	c.Certificates[0].Path = "pki_clients"
	c.Certificates[0].Anchor = c.Keylime.ClientCA
	c.Certificates[1].Path = c.PKI.Path
	c.Certificates[1].Anchor = c.PKI.Anchor
	return f
}

func (f *trustFixture) pinCAs(name string, cas ...*x509.Certificate) string {
	path := filepath.Join(f.root(), "etc/omen-agent", name)
	writeFileWithParents(f.t, path, string(issuer.EncodeCertificates(cas)))
	return path
}

// renew runs a renewal without a TPM or a login.
func (f *trustFixture) renew(only ...string) {
	t := f.t
	t.Helper()
	must.OK(t, f.loadTrust())
	r := f.newSignedRenewal(t, only...)
	var results []*signingResult
	for _, o := range r.orders {
		request := issuer.Request{Name: o.cert.Name, CommonName: "web.example.test", Usage: issuer.ClientAuth, TTL: time.Hour}
		results = append(results, &signingResult{o, request, f.sign(o.cert, o.key, request)})
	}
	must.OK(t, r.followRotation(t.Context(), chainsOf(results)))
	must.OK(t, forEach(results, r.verifyResponse))
	must.Get(r.deploy(t.Context()))(t)
}

func joinCommonNames(cas []*x509.Certificate) string {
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

// wantCertificates checks the common names of the certificates in a file, whose path is relative to
// /etc.
func (f *trustFixture) wantCertificates(file, want string) {
	f.t.Helper()
	text := must.Get(os.ReadFile(filepath.Join(f.root(), "etc", file)))(f.t)
	if got := joinCommonNames(must.Get(keypair.ParseCertificates(text))(f.t)); got != want {
		f.t.Errorf("%s has %q, not %q", file, got, want)
	}
}

// wantTrust checks that changed matches whether the agent detects a change of CAs. It also checks
// that the agent's report lists the given roots.
func (f *trustFixture) wantTrust(changed bool, roots ...*x509.Certificate) {
	f.t.Helper()
	must.OK(f.t, f.loadTrust())
	s := f.State()
	for _, c := range s.Certificates {
		if c.trustChanged != changed || c.Leaf.Chain != nil {
			f.t.Errorf("%s: other CAs: %t, chain: %v", c.Name, c.trustChanged, c.Leaf.Chain)
		}
	}
	if !slices.Equal(f.buildReport(s).Roots, digestsOf(roots)) {
		f.t.Errorf("reports %q, not %q", joinCommonNames(f.installedRoots(s)), joinCommonNames(roots))
	}
}

// A fakePKI holds an old and a new CA hierarchy, and the chains that its mounts currently present.
type fakePKI struct {
	roots, intermediates [2]*x509.Certificate
	cross, clients       *x509.Certificate
	keys                 map[*x509.Certificate]*ecdsa.PrivateKey
	chains               trust.Chains
}

func newFakePKI(t *testing.T) (*fakePKI, *trustFixture) {
	t.Helper()
	pki := &fakePKI{keys: map[*x509.Certificate]*ecdsa.PrivateKey{}}
	add := func(name string, parent *x509.Certificate) *x509.Certificate {
		ca, key := newCA(t, name, parent, pki.keys[parent])
		pki.keys[ca] = key
		return ca
	}
	pki.roots = [2]*x509.Certificate{add("R1", nil), add("R2", nil)}
	pki.clients = add("C1", nil)
	pki.intermediates = [2]*x509.Certificate{add("I1", pki.roots[0]), add("I2", pki.roots[1])}
	crossTemplate := *pki.roots[1]
	crossTemplate.SerialNumber = issuer.CrossSerial(pki.roots[1])
	pki.cross = pki.issue(t, &crossTemplate, pki.roots[0], crossTemplate.PublicKey)
	pki.chains = trust.Chains{"pki_clients": {pki.clients}, "pki_int": {pki.intermediates[0], pki.roots[0]}}
	f := newTrustFixture(t, pki.roots[0], pki.clients)
	f.sign = func(c *config.Certificate, key *issuer.Key, request issuer.Request) issuer.Reply {
		leaf := pki.issue(t, &x509.Certificate{
			SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: request.CommonName}, DNSNames: []string{request.CommonName},
			NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().Add(30 * time.Minute),
			KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		}, pki.chains[c.Path][0], must.Get(x509.ParsePKIXPublicKey(key.SPKI()))(t))
		reply := issuer.Reply{Certificate: string(issuer.EncodeCertificates([]*x509.Certificate{leaf}))}
		for i := range pki.chains[c.Path] {
			reply.CAChain = append(reply.CAChain, string(issuer.EncodeCertificates(pki.chains[c.Path][i:i+1])))
		}
		return reply
	}
	f.renew()
	return pki, f
}

func (pki *fakePKI) issue(t *testing.T, template, parent *x509.Certificate, key any) *x509.Certificate {
	t.Helper()
	return must.Get(x509.ParseCertificate(must.Get(x509.CreateCertificate(rand.Reader, template, parent, key, pki.keys[parent]))(t)))(t)
}

func (pki *fakePKI) announceNewRoot() trust.Chains {
	return pki.setChain(pki.intermediates[0], pki.intermediates[1], pki.roots[1], pki.cross)
}
func (pki *fakePKI) switchIssuer() trust.Chains {
	return pki.setChain(pki.intermediates[1], pki.roots[1], pki.cross, pki.roots[0])
}
func (pki *fakePKI) finishRotation() trust.Chains {
	return pki.setChain(pki.intermediates[1], pki.roots[1])
}

func (pki *fakePKI) setChain(chain ...*x509.Certificate) trust.Chains {
	pki.chains["pki_int"] = chain
	return pki.chains
}

func TestOldRootIsRemovedOnlyWhenUnused(t *testing.T) {
	for name, tc := range map[string]struct {
		want   string
		mutate func(*fakePKI, *trustFixture)
	}{
		"replaced":               {"R2", func(*fakePKI, *trustFixture) {}},
		"cross is still there":   {"R1 R2", func(pki *fakePKI, _ *trustFixture) { pki.setChain(pki.intermediates[1], pki.roots[1], pki.cross) }},
		"withdrawn":              {"R1 R2", func(pki *fakePKI, _ *trustFixture) { pki.setChain(pki.intermediates[0], pki.roots[0]) }},
		"an unrelated CA issues": {"R1 R2", func(pki *fakePKI, _ *trustFixture) { pki.setChain(pki.clients, pki.roots[1]) }},
		"no answer":              {"R1 R2", func(pki *fakePKI, _ *trustFixture) { delete(pki.chains, "pki_int") }},
		"it is ca_file too":      {"R1 R2", func(_ *fakePKI, f *trustFixture) { f.config.OpenBao.CAFile = f.config.PKI.Anchor }},
		"record is damaged": {"R1 R2", func(_ *fakePKI, f *trustFixture) {
			writeFileWithParents(t, filepath.Join(f.tpm.StateDir, trust.RotationsFile), `[null,{}]`)
		}},
		"pinned for others": {"C1 R2", func(pki *fakePKI, f *trustFixture) { f.pinCAs("root.pem", pki.roots[0], pki.clients, pki.roots[1]) }},
		"another mount uses it": {"R1 R2", func(pki *fakePKI, f *trustFixture) {
			f.config.Certificates = append(f.config.Certificates, config.Certificate{Name: "db", Profile: config.General, Path: "pki_db", Anchor: f.config.PKI.Anchor})
			pki.chains["pki_db"] = pki.intermediates[:1]
		}},
		"a certificate needs it": {"R1 R2", func(pki *fakePKI, f *trustFixture) {
			pki.announceNewRoot()
			f.renew("web")
			pki.finishRotation()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			pki, f := newFakePKI(t)
			pki.switchIssuer()
			f.renew("web")
			f.wantCertificates("web/omen/web.crt", "web.example.test I2 cross")
			pki.finishRotation()
			tc.mutate(pki, f)
			must.OK(t, f.trustTracker().Follow(pki.chains))
			f.wantCertificates("omen-agent/root.pem", tc.want)
		})
	}
}

// An attacker with an intermediate's key can create a self-signed root from that key, and present
// the intermediate as its cross certificate.
func TestSelfSignedIntermediateIsIgnored(t *testing.T) {
	pki, f := newFakePKI(t)
	var logOutput strings.Builder
	f.log = slog.New(slog.NewTextHandler(&logOutput, nil))
	intermediate := pki.intermediates[0]
	selfSigned := pki.issue(t, intermediate, intermediate, intermediate.PublicKey)
	must.OK(t, f.trustTracker().Follow(pki.setChain(intermediate, selfSigned)))
	f.wantCertificates("omen-agent/root.pem", "R1")
	if !strings.Contains(logOutput.String(), "ignoring an announced root") {
		t.Errorf("the log has no warning: %s", &logOutput)
	}
}

func TestUnreadableRotationRecordIsKept(t *testing.T) {
	pki, f := newFakePKI(t)
	must.OK(t, f.trustTracker().Follow(pki.switchIssuer()))
	f.renew()
	record := filepath.Join(f.tpm.StateDir, trust.RotationsFile)
	must.OK(t, os.Rename(record, record+".away"))
	must.OK(t, os.Symlink(trust.RotationsFile, record)) // opening the symlink fails with ELOOP
	if err := f.trustTracker().Follow(pki.finishRotation()); !errors.Is(err, syscall.ELOOP) {
		t.Errorf("follow returned %v, want the read error", err)
	}
	must.Get(os.Lstat(record))(t)

	must.OK(t, os.Rename(record+".away", record))
	must.OK(t, f.trustTracker().Follow(pki.finishRotation()))
	f.wantCertificates("omen-agent/root.pem", "R2")
}

// The report must not list the new root while the file lacks it. Otherwise the operator would
// conclude that the host is ready.
func TestUnwritableCAFileOnlyCausesWarning(t *testing.T) {
	pki, f := newFakePKI(t)
	full := []*x509.Certificate{pki.roots[0]}
	for _, name := range []string{"A", "B", "C"} {
		ca, _ := newCA(t, name, nil, nil)
		full = append(full, ca)
	}
	f.pinCAs("root.pem", full...)
	pki.switchIssuer()
	f.renew()
	f.wantTrust(false, append(full, pki.clients)...)
	if warnings := f.Warnings(); len(warnings) != 1 || !strings.Contains(warnings[0], `root.pem for the CA rotation from "R1" to "R2": it would have too many`) {
		t.Errorf("remarks %q", warnings)
	}
	must.OK(t, os.Chmod(f.pinCAs("root.pem", pki.roots[0]), 0o640))
	f.renew()
	f.wantTrust(false, pki.roots[0], pki.roots[1], pki.clients)
	if mode := must.Get(os.Stat(f.config.PKI.Anchor))(t).Mode(); mode != 0o640 || len(f.Warnings()) > 0 {
		t.Errorf("mode %s, remarks %q", mode, f.Warnings())
	}
}

// The verifier must trust both intermediates for as long as Keylime agents may use either. It must
// present the cross certificate until push agents have had time to check in.
func TestVerifierSupportsBothRootsDuringRotation(t *testing.T) {
	pki, f := newFakePKI(t)
	f.config.Keylime.ServerCA = ""
	server := config.Certificate{Name: "verifier", Profile: "keylime-verifier", Path: "pki_int", Anchor: f.config.PKI.Anchor}
	want := func(chains trust.Chains, wantTrusted, wantChain string) {
		t.Helper()
		must.OK(t, f.trustTracker().Follow(chains))
		must.OK(t, f.loadTrust())
		presented := f.chainToInstall(&order{cert: &server, issued: &issuer.Issued{Authorities: pki.roots[1:]}})
		for text, want := range map[*[]byte]string{&f.installer.Trust.Servers: wantTrusted, &presented: wantChain} {
			if got := joinCommonNames(must.Get(keypair.ParseCertificates(*text))(t)); got != want {
				t.Errorf("%q, not %q", got, want)
			}
		}
	}
	f.config.Certificates = []config.Certificate{server}
	want(pki.announceNewRoot(), "I1 I2", "cross")
	want(pki.switchIssuer(), "I1 I2", "cross")
	want(pki.finishRotation(), "", "cross")
	f.now = func() time.Time { return time.Now().Add(trust.CrossCertificateGrace + time.Minute) }
	want(pki.finishRotation(), "", "")
	if f.trust.Rotating() {
		t.Error("the rotation is still recorded")
	}
}
