// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
)

// unrelatedMount is a PKI mount that the fleet does not use.
const unrelatedMount = "pki_lab"

// pkiAttacker simulates an attacker with full access to the issuing mount and to unrelatedMount. It
// imitates the names and serial numbers that Omen uses in a CA rotation.
//
// Its choices depend only on the seed. Issuer IDs are random, so it orders issuers by when it first
// saw them.
type pkiAttacker struct {
	t      *testing.T
	api    *api.Logical
	reader *openbao.Client // reads the public certificates
	random *rand.Rand

	root          *x509.Certificate
	issuers       []*openbao.CA // issuers in the attacker's mounts, oldest first
	generatedKeys [][]byte      // public keys that the attacker has generated
	protectedIDs  []string      // issuers that the attacker must not delete, because the operator needs them
}

func newPKIAttacker(t *testing.T, f *fleettest.Fleet, root *x509.Certificate, signer string, seed uint64) *pkiAttacker {
	var policy string
	for _, mount := range []string{fleettest.PKIPath, unrelatedMount} {
		policy += fmt.Sprintf(`path "%s/*" { capabilities = ["create", "read", "update", "patch", "delete", "list", "sudo"] }`+"\n", mount)
	}
	f.Write("sys/policies/acl/attacker", map[string]any{"policy": policy})
	client := must.Get(api.NewClient(api.DefaultConfig()))(t)
	client.SetToken(f.CreateToken("attacker"))
	client.SetMaxRetries(0)
	return &pkiAttacker{
		t: t, api: client.Logical(), reader: openbao.Connect(t.Context()), random: rand.New(rand.NewPCG(seed, 0)),
		root: root, protectedIDs: []string{signer},
	}
}

func (a *pkiAttacker) protectIssuer(id string) { a.protectedIDs = append(a.protectedIDs, id) }

func (a *pkiAttacker) hasGeneratedKey(cert *x509.Certificate) bool {
	return slices.ContainsFunc(a.generatedKeys, func(key []byte) bool { return bytes.Equal(key, cert.RawSubjectPublicKeyInfo) })
}

func (a *pkiAttacker) canSignAs(cert *x509.Certificate) bool {
	a.refreshIssuers()
	return slices.ContainsFunc(a.signers(), func(ca *openbao.CA) bool {
		return bytes.Equal(ca.Certificate().RawSubjectPublicKeyInfo, cert.RawSubjectPublicKeyInfo)
	})
}

// makeRandomChange applies one randomly chosen attack. OpenBao rejects some of the requests.
func (a *pkiAttacker) makeRandomChange() {
	a.refreshIssuers()
	pickRandom(a, []func(){
		a.plantRoot, a.plantRoot, a.selfSign, a.selfSign, a.selfSign, a.crossSign, a.crossSign,
		a.addSubordinate, a.shuffleChain, a.changeDefaultIssuer, a.renameIssuer, a.deleteIssuer,
	})()
}

// plantRoot generates a root that looks like a successor of the fleet's root.
func (a *pkiAttacker) plantRoot() {
	mount := pickRandom(a, []string{fleettest.PKIPath, unrelatedMount})
	created := a.write(mount+"/issuers/generate/root/exported", map[string]any{
		"common_name": a.root.Subject.CommonName + pickRandom(a, []string{" 2", " 2", ""}), "issuer_name": a.misleadingIssuerName(),
		"key_type": "ec", "ttl": "80000h", "ext_key_usage": []string{"ServerAuth", "ClientAuth"},
	})
	if created != nil {
		a.generatedKeys = append(a.generatedKeys, parsePEM(a.t, created["certificate"]).RawSubjectPublicKeyInfo)
	}
}

// selfSign creates a self-signed root from an intermediate's key, and presents the intermediate as
// that root's cross certificate.
func (a *pkiAttacker) selfSign() {
	intermediates := slices.DeleteFunc(a.signers(), func(ca *openbao.CA) bool { return keypair.IsRoot(ca.Certificate()) })
	ca := pickRandom(a, intermediates)
	cert := ca.Certificate()
	selfSigned := a.write(ca.Mount+"/issuers/generate/root/existing", map[string]any{
		"common_name": cert.Subject.CommonName, "key_ref": ca.KeyID, "not_after": cert.NotAfter.Add(-time.Minute).UTC().Format(time.RFC3339),
		"max_path_length": pickRandom(a, []int{cert.MaxPathLen, cert.MaxPathLen, -1}),
	})
	if selfSigned != nil {
		a.announceChain(parsePEM(a.t, selfSigned["certificate"]), cert)
	}
}

// crossSign signs a root with one of the attacker's CAs. It may pick the fleet's own root, which
// then appears to have a parent CA.
func (a *pkiAttacker) crossSign() {
	roots := []*x509.Certificate{a.root}
	for _, ca := range a.issuers {
		if keypair.IsRoot(ca.Certificate()) {
			roots = append(roots, ca.Certificate())
		}
	}
	root := pickRandom(a, roots)
	signer := pickRandom(a, a.signers())
	input := pickRandom(a, []string{pemOf(root), withCrossSerial(a.t, root)})
	if signed := a.write(signer.Path()+"/sign-self-issued", map[string]any{"certificate": input}); signed != nil {
		a.announceChain(root, parsePEM(a.t, signed["certificate"]), signer.Certificate())
	}
}

// addSubordinate creates a CA with a path length limit and makes it the default issuer. That hides
// its parent CA.
func (a *pkiAttacker) addSubordinate() {
	signer := pickRandom(a, a.signers())
	request := a.write(fleettest.PKIPath+"/intermediate/generate/internal", map[string]any{"common_name": "Subordinate", "key_type": "ec"})
	signed := a.write(signer.Path()+"/sign-intermediate", map[string]any{"csr": request["csr"], "common_name": "Subordinate", "ttl": "30m", "max_path_length": 0})
	if signed == nil {
		return
	}
	cert := parsePEM(a.t, signed["certificate"])
	a.generatedKeys = append(a.generatedKeys, cert.RawSubjectPublicKeyInfo)
	a.write(fleettest.PKIPath+"/config/issuers", map[string]any{"default": a.importCA(cert)})
}

func (a *pkiAttacker) shuffleChain() {
	var chain []*x509.Certificate
	for range a.random.IntN(6) {
		chain = append(chain, pickRandom(a, a.issuers).Certificate())
	}
	a.announceChain(chain...)
}

func (a *pkiAttacker) changeDefaultIssuer() {
	ca := pickRandom(a, a.signers())
	a.write(ca.Mount+"/config/issuers", map[string]any{"default": ca.ID, "default_follows_latest_issuer": a.random.IntN(4) == 0})
}

func (a *pkiAttacker) renameIssuer() {
	a.patch(pickRandom(a, a.issuers).Path(), map[string]any{"issuer_name": a.misleadingIssuerName()})
}

func (a *pkiAttacker) deleteIssuer() {
	ca := pickRandom(a, a.issuers)
	if !slices.Contains(a.protectedIDs, ca.ID) {
		_, err := a.api.Delete(ca.Path())
		a.log("delete", ca.Path(), err)
	}
}

// announceChain imports certificates into the issuing mount, and makes them the chain that hosts see.
func (a *pkiAttacker) announceChain(certs ...*x509.Certificate) {
	chain := []string{"self"}
	for _, cert := range certs {
		if id := a.importCA(cert); id != "" {
			chain = append(chain, id)
		}
	}
	a.patch(fleettest.PKIPath+"/issuer/default", map[string]any{"manual_chain": chain})
}

// importCA imports a certificate into the issuing mount. It returns the issuer ID, or "" if OpenBao
// rejects the certificate.
func (a *pkiAttacker) importCA(cert *x509.Certificate) string {
	mapping, _ := a.write(fleettest.PKIPath+"/issuers/import/cert", map[string]any{"pem_bundle": pemOf(cert)})["mapping"].(map[string]any)
	for id := range mapping {
		return id
	}
	return ""
}

// misleadingIssuerName returns a name that a program might mistake for the name of the next root.
func (a *pkiAttacker) misleadingIssuerName() string {
	return pickRandom(a, []string{"after-" + x509util.Fingerprint(a.root), "after-" + x509util.Fingerprint(a.root), "next", fmt.Sprint("omen-", a.random.IntN(1e8))})
}

// refreshIssuers appends new issuers to a.issuers, and drops deleted issuers. It does not reread known
// issuers, so their chains may be out of date.
func (a *pkiAttacker) refreshIssuers() {
	for _, mount := range []string{fleettest.PKIPath, unrelatedMount} {
		listed := maps.Collect(a.reader.Issuers(mount))
		a.issuers = slices.DeleteFunc(a.issuers, func(ca *openbao.CA) bool {
			_, exists := listed[ca.ID]
			return ca.Mount == mount && !exists
		})
		var added []*openbao.CA
		for id, issuer := range listed {
			if !slices.ContainsFunc(a.issuers, func(ca *openbao.CA) bool { return ca.ID == id }) {
				added = append(added, &openbao.CA{Issuer: issuer, Mount: mount, ID: id, Chain: a.reader.Chain(mount, id)})
			}
		}
		must.OK(a.t, a.reader.Err())
		names := func(ca *openbao.CA) string { return fmt.Sprint(ca.Certificate().Subject, ca.Certificate().Issuer) }
		slices.SortFunc(added, func(x, y *openbao.CA) int { return cmp.Compare(names(x), names(y)) })
		a.issuers = append(a.issuers, added...)
	}
}

// signers returns the issuers whose keys the attacker can use.
func (a *pkiAttacker) signers() []*openbao.CA {
	return slices.DeleteFunc(slices.Clone(a.issuers), func(ca *openbao.CA) bool { return ca.KeyID == "" })
}

func (a *pkiAttacker) write(path string, data map[string]any) map[string]any {
	response, err := a.api.Write(path, data)
	a.log("write", path, err)
	if err != nil || response == nil {
		return nil
	}
	return response.Data
}

func (a *pkiAttacker) patch(path string, data map[string]any) {
	_, err := a.api.JSONMergePatch(a.t.Context(), path, data)
	a.log("patch", path, err)
}

func (a *pkiAttacker) log(verb, path string, err error) {
	if responseErr, ok := errors.AsType[*api.ResponseError](err); ok {
		a.t.Logf("attacker: %s %s: refused: %q", verb, path, responseErr.Errors)
		return
	}
	must.OK(a.t, err)
	a.t.Logf("attacker: %s %s", verb, path)
}

func pickRandom[T any](a *pkiAttacker, choices []T) T { return choices[a.random.IntN(len(choices))] }
