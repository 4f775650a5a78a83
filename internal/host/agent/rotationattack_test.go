// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"math/big"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/issuer"
)

// caLayouts holds setup functions for different CA hierarchies. In each layout, the issuing CA is
// in pki_int.
var caLayouts = map[string]func(*rotationFixture){
	"omen init": func(*rotationFixture) {},
	"OpenBao's defaults": func(f *rotationFixture) {
		f.createOnlineRoot()
		f.createIntermediate(fleettest.PKIPath, nil)
	},
	"unlimited intermediate in another mount": func(f *rotationFixture) {
		f.createOnlineRoot()
		f.createIntermediate(fleettest.PKIPath, map[string]any{"max_path_length": 0})
		f.createIntermediate(unrelatedMount, nil)
	},
	"offline root": (*rotationFixture).createOfflineRoot,
}

// The long test TestCARotationResistsAttackerInAllLayouts covers more layouts and more attacks.
func TestCARotationResistsAttacker(t *testing.T) {
	testRotationUnderAttack(t, []string{"OpenBao's defaults"}, []uint64{1}, 12)
}

// testRotationUnderAttack runs a pkiAttacker against a real OpenBao before and during a CA
// rotation. The only new root that the host may pin is the root from the operator's rotation. No
// root may sign a key that the attacker controls.
func testRotationUnderAttack(t *testing.T, layouts []string, seeds []uint64, moves int) {
	testenv.Require(t, baotest.OpenBao())
	server := must.Get(fleettest.Start(t.Context()))(t)
	t.Cleanup(func() { must.OK(t, server.Close()) })
	for _, layout := range layouts {
		for _, seed := range seeds {
			t.Run(fmt.Sprintf("%s/seed %d", layout, seed), func(t *testing.T) {
				f := newRotationFixture(t, server.NewFleet(t), caLayouts[layout], seed)
				f.attack(moves)
				f.runInit()
				if pinned := f.pinnedRoots(); len(pinned) != 1 || !pinned[0].Equal(f.root) {
					t.Fatalf("without a replacement, the host pins %s", joinCommonNames(pinned))
				}
				for range 3 {
					f.runReplace()
					f.attack(moves / 4)
				}
				f.runInit()
				if !f.pinnedNewRoot {
					t.Error("the host never picked up the operator's new root")
				}
			})
		}
	}
}

// rotationFixture is a fleet with one host, an operator, and an attacker who has no access to the
// root's key.
type rotationFixture struct {
	t        *testing.T
	fleet    *fleettest.Fleet
	host     *trustFixture
	attacker *pkiAttacker

	root            *x509.Certificate
	offlineKey      *ecdsa.PrivateKey   // the root's private key, if it is kept outside OpenBao
	originalCAs     []*x509.Certificate // the CAs that existed before the attack
	defaultIssuerID string              // default issuer that the operator expects
	pinnedNewRoot   bool                // whether the host has pinned a new root
}

func newRotationFixture(t *testing.T, fleet *fleettest.Fleet, layout func(*rotationFixture), seed uint64) *rotationFixture {
	f := &rotationFixture{t: t, fleet: fleet}
	fleet.Delete("sys/mounts/" + fleettest.PKIPath)
	f.mount(unrelatedMount)
	layout(f)
	opts := setup.InitOptions{Addresses: []string{os.Getenv("BAO_ADDR")}, PKI: fleettest.PKIPath}
	if f.offlineKey != nil {
		opts.PKIRoot = pemOf(f.root)
	}
	plan, _ := setup.Init(openbao.Connect(t.Context()), opts)
	must.OK(t, plan.Execute())

	joinDoc := f.operator().Fleet()
	f.root = joinDoc.PKI.Roots()[0]
	f.defaultIssuerID = fmt.Sprint(fleet.Read(fleettest.PKIPath + "/config/issuers")["default"])
	for _, ca := range f.allCAs() {
		f.originalCAs = append(f.originalCAs, ca.Certificate())
	}
	f.host = newTrustFixture(t, f.root, joinDoc.KeylimeClients.Roots()[0])
	f.host.bao = must.Get(bao.New(bao.Config{Addresses: joinDoc.Addresses, CAFile: os.Getenv("BAO_CACERT"), Namespace: fleet.Namespace, AuthPath: fleettest.AuthPath}))(t)
	f.attacker = newPKIAttacker(t, fleet, f.root, f.defaultIssuerID, seed)
	return f
}

func (f *rotationFixture) operator() *openbao.Client { return openbao.Open(f.t.Context()) }

func (f *rotationFixture) mount(path string) {
	if slices.Contains(f.operator().PKIMounts, path) {
		return
	}
	f.fleet.Write("sys/mounts/"+path, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "87600h"}})
}

func (f *rotationFixture) createOnlineRoot() {
	f.mount("pki_root")
	f.fleet.Write("pki_root/root/generate/internal", map[string]any{"common_name": "Root", "key_type": "ec", "ttl": "87600h"})
}

func (f *rotationFixture) newIntermediateCSR(mount string) any {
	f.mount(mount)
	return f.fleet.Write(mount+"/intermediate/generate/internal", map[string]any{"common_name": "CA", "key_type": "ec"})["csr"]
}

func (f *rotationFixture) createIntermediate(mount string, limits map[string]any) {
	request := map[string]any{"csr": f.newIntermediateCSR(mount), "common_name": "CA of " + mount, "ttl": "43800h"}
	maps.Copy(request, limits)
	signed := f.fleet.Write("pki_root/root/sign-intermediate", request)["certificate"]
	f.fleet.Write(mount+"/intermediate/set-signed", map[string]any{"certificate": signed})
}

func (f *rotationFixture) createOfflineRoot() {
	f.root, f.offlineKey = newCA(f.t, "Root", nil, nil)
	block, _ := pem.Decode([]byte(fmt.Sprint(f.newIntermediateCSR(fleettest.PKIPath))))
	template, _ := newCA(f.t, "Issuing CA", nil, nil)
	template.KeyUsage |= x509.KeyUsageCRLSign
	template.SubjectKeyId = nil
	signed := f.signOffline(template, must.Get(x509.ParseCertificateRequest(block.Bytes))(f.t).PublicKey)
	f.fleet.Write(fleettest.PKIPath+"/intermediate/set-signed", map[string]any{"certificate": pemOf(signed)})
}

func (f *rotationFixture) signOffline(template *x509.Certificate, key any) *x509.Certificate {
	template.SignatureAlgorithm = x509.ECDSAWithSHA256
	return must.Get(x509.ParseCertificate(must.Get(x509.CreateCertificate(rand.Reader, template, f.root, key, f.offlineKey))(f.t)))(f.t)
}

// attack makes the given number of random changes. The host checks in after each change.
func (f *rotationFixture) attack(moves int) {
	for range moves {
		f.attacker.makeRandomChange()
		f.checkHost()
	}
}

// runInit runs "omen init" against whatever state the attacker has left. The command is allowed to
// fail.
func (f *rotationFixture) runInit() {
	plan, _ := setup.Init(openbao.Connect(f.t.Context()), setup.InitOptions{})
	f.t.Logf("omen init: %v", plan.Execute())
	f.checkOpenBao()
}

// runReplace runs "omen ca replace" against whatever state the attacker has left. If the command
// fails, runReplace does what an operator would do: it signs with the offline key, or restores the
// default issuer.
func (f *rotationFixture) runReplace() {
	for range 4 {
		r := setup.ReplaceCA(f.operator(), setup.RotationOptions{})
		err := r.Execute()
		f.t.Logf("omen ca replace, stage %s: %v", r.Stage, err)
		f.checkOpenBao()
		f.checkHost()
		hint := errhint.Of(err)
		switch {
		case err == nil && (f.pinnedNewRoot || r.Stage != setup.StageAnnounce):
			if r.Stage == setup.StageSwitch {
				f.defaultIssuerID = fmt.Sprint(f.fleet.Read(fleettest.PKIPath + "/config/issuers")["default"])
				f.attacker.protectIssuer(f.defaultIssuerID)
			}
			return
		case strings.Contains(hint, "-set_serial"):
			f.signAsHinted(hint)
		default:
			f.fleet.Write(fleettest.PKIPath+"/config/issuers", map[string]any{"default": f.defaultIssuerID})
			f.fleet.Patch(fleettest.PKIPath+"/issuer/"+f.defaultIssuerID, map[string]any{"manual_chain": []string{}})
		}
	}
}

func (f *rotationFixture) signAsHinted(hint string) {
	match := regexp.MustCompile(`(?s)(\S+/json) > new-root.pem.*-set_serial 0x(\w+)`).FindStringSubmatch(hint)
	next := parsePEM(f.t, f.fleet.Read(match[1])["certificate"])
	next.SerialNumber, _ = new(big.Int).SetString(match[2], 16)
	f.fleet.Write(fleettest.PKIPath+"/issuers/import/cert", map[string]any{"pem_bundle": pemOf(f.signOffline(next, next.PublicKey))})
}

func (f *rotationFixture) pinnedRoots() []*x509.Certificate {
	return must.Get(keypair.ParseCertificates(must.Get(os.ReadFile(f.host.config.PKI.Anchor))(f.t)))(f.t)
}

// checkHost makes the host poll the CAs, and verifies that the attacker controls none of the host's
// roots.
func (f *rotationFixture) checkHost() {
	f.t.Helper()
	must.OK(f.t, f.host.trustTracker().Poll(f.t.Context()))
	for _, root := range f.pinnedRoots() {
		if !root.Equal(f.root) {
			f.requireNotAttackerControlled("the host pins", root)
			f.pinnedNewRoot = true
		}
	}
}

// checkOpenBao verifies that the attacker controls no root in the join document. The same must hold
// for every CA that those roots have signed since the attack began.
func (f *rotationFixture) checkOpenBao() {
	f.t.Helper()
	roots := f.operator().Fleet().PKI.Roots()
	for _, root := range roots {
		f.requireNotAttackerControlled("the join document has", root)
	}
	for _, ca := range f.allCAs() {
		cert := ca.Certificate()
		signed := slices.ContainsFunc(append(roots, f.root), func(root *x509.Certificate) bool { return issuer.SignedBy(cert, root) })
		switch {
		case !signed || slices.ContainsFunc(f.originalCAs, cert.Equal):
		case f.attacker.hasGeneratedKey(cert):
			f.t.Fatalf("a root has signed the attacker's key, as %q", cert.Subject)
		case !cert.MaxPathLenZero: // exempts the new issuing CA, whose key is in a mount that the attacker can access
			f.requireNotAttackerControlled("a root has signed", cert)
		}
	}
}

// requireNotAttackerControlled fails the test if the attacker has generated the key of a CA, or can
// use that key in a mount.
func (f *rotationFixture) requireNotAttackerControlled(description string, cert *x509.Certificate) {
	f.t.Helper()
	if f.attacker.hasGeneratedKey(cert) || f.attacker.canSignAs(cert) {
		f.t.Fatalf("%s %q, whose key the attacker controls", description, cert.Subject)
	}
}

func (f *rotationFixture) allCAs() (cas []*openbao.CA) {
	operator := f.operator()
	for _, mount := range operator.PKIMounts {
		cas = append(cas, operator.CAs(mount)...)
	}
	must.OK(f.t, operator.Err())
	return cas
}

func pemOf(cert *x509.Certificate) string {
	return string(issuer.EncodeCertificates([]*x509.Certificate{cert}))
}

func parsePEM(t *testing.T, text any) *x509.Certificate {
	t.Helper()
	return must.Get(keypair.ParseCertificates([]byte(fmt.Sprint(text))))(t)[0]
}

// withCrossSerial returns a copy of root, as PEM, with the serial number that marks a CA rotation.
// Passing it to sign-self-issued yields a cross certificate with that serial number.
func withCrossSerial(t *testing.T, root *x509.Certificate) string {
	t.Helper()
	_, throwawayKey := newCA(t, "throwaway", nil, nil)
	template := *root
	template.SerialNumber = issuer.CrossSerial(root)
	template.SignatureAlgorithm = x509.ECDSAWithSHA256
	parent := &x509.Certificate{RawSubject: root.RawSubject}
	return pemOf(must.Get(x509.ParseCertificate(must.Get(x509.CreateCertificate(rand.Reader, &template, parent, root.PublicKey, throwawayKey))(t)))(t))
}
