// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"maps"
	"math/big"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
)

// testCA is a CA certificate with its key.
type testCA struct {
	*x509.Certificate
	key *ecdsa.PrivateKey
}

func (ca testCA) pem() string { return x509util.EncodePEM(ca.Certificate) }

// fixture is a fleet with a root in pki_root and an intermediate in pki_int. Tests change its fields,
// and then call serve.
type fixture struct {
	*baostub.Stub
	t *testing.T

	root, signer testCA
	issuers      map[string]*openbao.CA // keyed by "MOUNT/ID"
	mounts       openbao.Mounts
	document     joindoc.Document
	issuerUsage  string // of each default issuer
	isRevoked    bool   // whether each default issuer is revoked
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{Stub: baostub.Start(t), t: t, issuers: map[string]*openbao.CA{}, mounts: openbao.Mounts{}}
	f.document = joindoc.Document{
		Version: joindoc.Version, Addresses: []string{f.Server.URL}, AuthPath: "auth/tpm", Role: "omen",
		ServerCA: x509util.EncodePEM(f.Server.Certificate()), PKI: joindoc.Mount{Path: "pki_int"},
	}
	f.issuerUsage = "crl-signing,issuing-certificates"
	f.mount("pki_root", rootMountDescription)
	f.mount("pki_int", SignerMountDescription)
	f.useRoot()
	return f
}

// useRoot replaces the fleet's root and intermediate. The changes apply to the root.
func (f *fixture) useRoot(changes ...func(*x509.Certificate)) {
	f.root = f.newCA("Root", nil, changes...)
	f.document.PKI.Root = f.root.pem()
	f.store("pki_root/root", f.root).Default = true
	f.useSigner(f.root)
}

func (f *fixture) useSigner(parent testCA, changes ...func(*x509.Certificate)) {
	f.signer = f.newCA("Signer", &parent, changes...)
	f.store("pki_int/signer", f.signer).Default = true
}

// newCA creates a CA, which is a root if parent is nil.
func (f *fixture) newCA(name string, parent *testCA, changes ...func(*x509.Certificate)) testCA {
	key := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(f.t)
	ca := testCA{key: key, Certificate: &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-2 * day), NotAfter: time.Now().Add(1000 * day),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}}
	for _, change := range changes {
		change(ca.Certificate)
	}
	return f.sign(ca, *cmp.Or(parent, &ca), big.NewInt(1))
}

func (f *fixture) sign(ca, parent testCA, serial *big.Int) testCA {
	template := *ca.Certificate
	template.SerialNumber = serial
	template.PublicKey = nil
	der := must.Get(x509.CreateCertificate(rand.Reader, &template, parent.Certificate, ca.key.Public(), parent.key))(f.t)
	return testCA{must.Get(x509.ParseCertificate(der))(f.t), ca.key}
}

func expired(c *x509.Certificate) { c.NotAfter = time.Now().Add(-day) }

func notCA(c *x509.Certificate) { c.IsCA = false }

func limitedTo(domains ...string) func(*x509.Certificate) {
	return func(c *x509.Certificate) { c.PermittedDNSDomains = domains }
}

// mount adds a PKI mount that has all the settings of omen init.
func (f *fixture) mount(path, description string) {
	m := openbao.Mount{Type: "pki", Description: description}
	m.Config.RequestKeys = []string{"csr", "serial_number"}
	m.Config.ResponseKeys = []string{"certificate", "serial_number"}
	f.mounts[path+"/"] = m
	f.Set(path+"/config/crl", openbao.Fields{"auto_rebuild": true})
	f.Set(path+"/config/auto-tidy", openbao.Fields{"enabled": true, "tidy_cert_store": true, "tidy_revoked_certs": true})
}

// store adds an issuer with its key at "MOUNT/ID".
func (f *fixture) store(path string, ca testCA) *openbao.CA {
	mount, id, _ := strings.Cut(path, "/")
	if _, exists := f.mounts[mount+"/"]; !exists {
		f.mount(mount, "")
	}
	stored := &openbao.CA{KeyID: id, Mount: mount, ID: id, Chain: []*x509.Certificate{ca.Certificate}}
	f.issuers[path] = stored
	f.Set(stored.Path(), openbao.Fields{"leaf_not_after_behavior": "truncate"})
	return stored
}

func (f *fixture) storeWithoutKey(path string, ca testCA) { f.store(path, ca).KeyID = "" }

func (f *fixture) storeDocument(document joindoc.Document) (digest string) {
	text := must.Get(document.Encode())(f.t)
	digest = joindoc.Digest(text)
	f.Set("auth/tpm/join-document/"+digest, openbao.Fields{"document": string(text)})
	return digest
}

// serve makes the stub respond with the fixture's current state.
func (f *fixture) serve() {
	f.Set("auth/tpm/fleet", openbao.Lock{Digest: f.storeDocument(f.document)})
	f.Set("sys/mounts", maps.Clone(f.mounts))
	f.Set("sys/internal/ui/mounts", openbao.Fields{"secret": maps.Clone(f.mounts)})
	f.Client.PKIMounts = f.mounts.PathsOfType("pki")
	lists := map[string]baostub.Listing{}
	for _, ca := range f.issuers {
		if lists[ca.Mount] == nil {
			lists[ca.Mount] = baostub.Listing{}
		}
		lists[ca.Mount][ca.ID] = ca.Issuer
		chain := openbao.Fields{"certificate": x509util.EncodePEM(ca.Chain...)}
		f.Set(ca.Path()+"/json", chain)
		if ca.Default {
			f.Set(ca.Mount+"/issuer/default/json", chain)
			f.Set(ca.Mount+"/issuer/default", openbao.Fields{"key_id": ca.KeyID, "usage": f.issuerUsage, "revoked": f.isRevoked})
		}
	}
	for mount, list := range lists {
		f.Set(mount+"/issuers", list)
	}
}

const noSteps = "the plan has no steps"

// describePlan returns the error of a plan, or else its commands, problems and notes.
func describePlan(p *plan.Plan) string {
	if err := p.Err(); err != nil {
		return "error: " + err.Error()
	}
	lines := p.Commands()
	if len(lines) == 0 {
		lines = []string{noSteps}
	}
	for _, problem := range p.Problems {
		lines = append(lines, "problem: "+problem)
	}
	return strings.Join(append(lines, p.Notes...), "\n") + "\n"
}
