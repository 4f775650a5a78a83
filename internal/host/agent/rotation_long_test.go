// SPDX-License-Identifier: Apache-2.0

//go:build long

package agent

import (
	"crypto/x509"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/matrix"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/issuer"
)

type fields = map[string]any

// An operator performs CA rotations in a real OpenBao.
type operator struct {
	t   *testing.T
	api *api.Logical
}

func (o operator) write(path string, data fields) fields {
	o.t.Helper()
	if response := must.Get(o.api.Write(path, data))(o.t); response != nil {
		return response.Data
	}
	return nil
}

func (o operator) createRoot(mount, action, name string, extra fields) (*x509.Certificate, string) {
	o.t.Helper()
	data := fields{"common_name": name, "issuer_name": name, "key_type": "ec", "ttl": "100h", "exclude_cn_from_sans": true, "permitted_dns_domains": "example.test"}
	maps.Copy(data, extra)
	text := o.write(mount+"/root/"+action+"/internal", data)["certificate"].(string)
	return must.Get(keypair.ParseCertificates([]byte(text)))(o.t)[0], text
}

// importCertificate imports a certificate into a mount, and returns its issuer ID.
func (o operator) importCertificate(mount string, text any) string {
	o.t.Helper()
	return o.write(mount+"/issuers/import/cert", fields{"pem_bundle": text})["imported_issuers"].([]any)[0].(string)
}

func (o operator) createIntermediate(name, root string) string {
	o.t.Helper()
	csr := o.write("pki_int/intermediate/generate/internal", fields{"common_name": name, "key_type": "ec"})["csr"]
	return o.importCertificate("pki_int", o.write("pki_root/issuer/"+root+"/sign-intermediate", fields{"csr": csr, "common_name": name, "ttl": "50h", "exclude_cn_from_sans": true, "max_path_length": 0})["certificate"])
}

func (o operator) crossSign(mount, old, text string) any {
	o.t.Helper()
	return o.write(mount+"/issuer/"+old+"/sign-self-issued", fields{"certificate": withCrossSerial(o.t, parsePEM(o.t, text))})["certificate"]
}

// The test rotates two roots: one that issues through an intermediate, and one that issues
// directly. It uses the chains that a real OpenBao builds.
func TestHostFollowsCARotationInOpenBao(t *testing.T) {
	servers := must.Get(baotest.Start(t.Context(), baotest.Config{Nodes: 1}))(t)
	t.Cleanup(func() { must.OK(t, servers.Close()) })
	o := operator{t, must.Get(servers.Nodes[0].AdminClient())(t).Logical()}
	for _, mount := range []string{"pki_root", "pki_int", "pki_clients"} {
		o.write("sys/mounts/"+mount, fields{"type": "pki"})
		o.write(mount+"/roles/web", fields{"allow_any_name": true, "server_flag": false, "key_type": "ec"})
	}
	noIntermediates := fields{"max_path_length": 0}
	r1, r1Text := o.createRoot("pki_root", "generate", "R1", nil)
	c1, _ := o.createRoot("pki_clients", "generate", "C1", noIntermediates)
	i1 := o.createIntermediate("I1", "R1")
	oldRoot := o.importCertificate("pki_int", r1Text)
	o.write("pki_int/config/issuers", fields{"default": i1})

	f := newTrustFixture(t, r1, c1)
	f.bao = must.Get(bao.New(bao.Config{Addresses: servers.Addresses(), CAFile: servers.CAFile, AuthPath: "auth/tpm"}))(t)
	if _, err := f.bao.CAChain(t.Context(), "pki_absent"); !bao.IsMountMissing(err) {
		t.Errorf("a mount that is not there: %v", err)
	}
	f.sign = func(c *config.Certificate, key *issuer.Key, request issuer.Request) issuer.Reply {
		data := o.write(c.Path+"/sign/web", fields{"csr": string(must.Get(key.CSR(request))(t)), "ttl": "1h"})
		reply := issuer.Reply{Certificate: data["certificate"].(string), IssuingCA: data["issuing_ca"].(string)}
		for _, text := range data["ca_chain"].([]any) {
			reply.CAChain = append(reply.CAChain, text.(string))
		}
		return reply
	}
	checkInAndRenew := func(changed bool, before []*x509.Certificate, after ...*x509.Certificate) {
		t.Helper()
		must.OK(t, f.trustTracker().Poll(t.Context()))
		f.wantTrust(changed, before...)
		f.renew()
		f.wantTrust(false, after...)
	}
	f.renew()

	r2, r2Text := o.createRoot("pki_root", "rotate", "R2", fields{"ttl": "200h"})
	c2, c2Text := o.createRoot("pki_clients", "rotate", "C2", noIntermediates)
	cross := o.importCertificate("pki_int", o.crossSign("pki_root", "R1", r2Text))
	clientsCross := o.importCertificate("pki_clients", o.crossSign("pki_clients", "C1", c2Text))
	newRoot := o.importCertificate("pki_int", r2Text)
	i2 := o.createIntermediate("I2", "R2")
	first := []*x509.Certificate{r1, c1}
	both := []*x509.Certificate{r1, c1, r2, c2}
	checkInAndRenew(false, first, first...)

	must.Get(o.api.JSONMergePatch(t.Context(), "pki_int/issuer/"+i1, fields{"manual_chain": []string{i1, i2, newRoot, cross}}))(t)
	must.Get(o.api.JSONMergePatch(t.Context(), "pki_clients/issuer/C1", fields{"manual_chain": []string{"C1", "C2", clientsCross}}))(t)
	checkInAndRenew(true, first, both...)
	f.wantCertificates("omen-agent/servers.pem", "R1 R2 I2")
	f.wantCertificates("../var/lib/omen-agent/keylime/current/clients-ca.crt", "C1 C2")

	o.write("pki_clients/config/issuers", fields{"default": "C2"})
	o.write("pki_int/config/issuers", fields{"default": i2})
	checkInAndRenew(false, both, both...)
	checkInAndRenew(false, both, both...) // by now, no installed certificate depends on the old roots
	f.wantCertificates("web/omen/web.crt", "web.example.test I2 cross")
	f.verifyWithOpenSSL(r1)
	f.verifyWithOpenSSL(r2)

	for _, path := range []string{"pki_int/issuer/" + i1, "pki_int/issuer/" + cross, "pki_int/issuer/" + oldRoot, "pki_clients/issuer/C1", "pki_clients/issuer/" + clientsCross} {
		must.Get(o.api.Delete(path))(t)
	}
	checkInAndRenew(true, both, r2, c2)
	f.wantCertificates("web/omen/web.crt", "web.example.test I2")
	f.wantCertificates("../var/lib/omen-agent/keylime/current/ca.crt", "I2 R2")
	f.wantCertificates("omen-agent/clients.pem", "C2")
}

func TestCARotationResistsAttackerInAllLayouts(t *testing.T) {
	testRotationUnderAttack(t, matrix.Sample(slices.Sorted(maps.Keys(caLayouts)), 3), []uint64{1, 2}, 30)
}

// verifyWithOpenSSL checks that OpenSSL accepts the chain of "web" with root as the only trusted
// CA.
func (f *trustFixture) verifyWithOpenSSL(root *x509.Certificate) {
	f.t.Helper()
	chain := filepath.Join(f.root(), "etc/web/omen/web.crt")
	if out, err := exec.CommandContext(f.t.Context(), "openssl", "verify", "-CAfile", f.pinCAs("judge.pem", root), "-untrusted", chain, chain).CombinedOutput(); err != nil {
		f.t.Errorf("by %s: %s", root.Subject, out)
	}
}
