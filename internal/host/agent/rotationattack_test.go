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

	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/issuer"
)

// caLayouts holds setup functions for different CA hierarchies. In each layout, the issuing CA is
// in pki_int.
var caLayouts = map[string]func(*rotationFixture){
	"omen init": func(*rotationFixture) {},
	"OpenBao's defaults": func(c *rotationFixture) {
		c.createOnlineRoot()
		c.createIntermediate(fleettest.PKI, nil)
	},
	"unlimited intermediate in another mount": func(c *rotationFixture) {
		c.createOnlineRoot()
		c.createIntermediate(fleettest.PKI, map[string]any{"max_path_length": 0})
		c.createIntermediate(unrelatedMount, nil)
	},
	"offline root": (*rotationFixture).createOfflineRoot,
}

// The long test TestOnlyRootHolderChoosesNextRootInAllLayouts covers more layouts and more attacks.
func TestOnlyRootHolderChoosesNextRoot(t *testing.T) {
	testRotationUnderAttack(t, []string{"OpenBao's defaults"}, []uint64{1}, 12)
}

// testRotationUnderAttack sends random requests to a real OpenBao before and during a CA rotation,
// using a token for the issuing mount and an unrelated mount. The host may only ever pin the root
// that the rotation has created, and no root may sign a key that the token controls.
func testRotationUnderAttack(t *testing.T, layouts []string, seeds []uint64, moves int) {
	server := must.Get(fleettest.Start(t.Context()))(t)
	t.Cleanup(func() { must.OK(t, server.Close()) })
	for _, layout := range layouts {
		for _, seed := range seeds {
			t.Run(fmt.Sprintf("%s/seed %d", layout, seed), func(t *testing.T) {
				c := newRotationFixture(t, server.New(t), caLayouts[layout], seed)
				c.attack(moves)
				c.runInit()
				if pinned := c.pinned(); len(pinned) != 1 || !pinned[0].Equal(c.root) {
					t.Fatalf("without a replacement, the host pins %s", joinCommonNames(pinned))
				}
				for range 3 {
					c.runReplace()
					c.attack(moves / 4)
				}
				c.runInit()
				if !c.pinnedNewRoot {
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
	offlineKey      *ecdsa.PrivateKey   // key of root, if it is kept outside OpenBao
	originalCAs     []*x509.Certificate // the CAs that existed before the attack
	defaultIssuerID string              // default issuer that the operator expects
	pinnedNewRoot   bool                // whether the host has pinned a new root
}

func newRotationFixture(t *testing.T, f *fleettest.Fleet, layout func(*rotationFixture), seed uint64) *rotationFixture {
	c := &rotationFixture{t: t, fleet: f}
	f.Delete("sys/mounts/" + fleettest.PKI)
	c.mount(unrelatedMount)
	layout(c)
	setup := admin.Setup{Addresses: []string{os.Getenv("BAO_ADDR")}, PKI: fleettest.PKI}
	if c.offlineKey != nil {
		setup.PKIRoot = pemOf(c.root)
	}
	plan, _ := admin.Init(openbao.Connect(t.Context()), setup)
	must.OK(t, plan.Do())

	joined := c.operator().Fleet()
	c.root = joined.PKI.Roots()[0]
	c.defaultIssuerID = fmt.Sprint(f.Read(fleettest.PKI + "/config/issuers")["default"])
	for _, ca := range c.allCAs() {
		c.originalCAs = append(c.originalCAs, ca.Certificate())
	}
	c.host = newTrustFixture(t, c.root, joined.KeylimeClients.Roots()[0])
	c.host.bao = must.Get(bao.New(bao.Config{Addresses: joined.Addresses, CAFile: os.Getenv("BAO_CACERT"), Namespace: f.Namespace, AuthPath: fleettest.Auth}))(t)
	c.attacker = newPKIAttacker(t, f, c.root, c.defaultIssuerID, seed)
	return c
}

func (c *rotationFixture) operator() *openbao.Client { return openbao.Open(c.t.Context()) }

func (c *rotationFixture) mount(path string) {
	if slices.Contains(c.operator().PKI, path) {
		return
	}
	c.fleet.Write("sys/mounts/"+path, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "87600h"}})
}

func (c *rotationFixture) createOnlineRoot() {
	c.mount("pki_root")
	c.fleet.Write("pki_root/root/generate/internal", map[string]any{"common_name": "Root", "key_type": "ec", "ttl": "87600h"})
}

func (c *rotationFixture) newIntermediateCSR(mount string) any {
	c.mount(mount)
	return c.fleet.Write(mount+"/intermediate/generate/internal", map[string]any{"common_name": "CA", "key_type": "ec"})["csr"]
}

func (c *rotationFixture) createIntermediate(mount string, limits map[string]any) {
	request := map[string]any{"csr": c.newIntermediateCSR(mount), "common_name": "CA of " + mount, "ttl": "43800h"}
	maps.Copy(request, limits)
	signed := c.fleet.Write("pki_root/root/sign-intermediate", request)["certificate"]
	c.fleet.Write(mount+"/intermediate/set-signed", map[string]any{"certificate": signed})
}

func (c *rotationFixture) createOfflineRoot() {
	c.root, c.offlineKey = newCA(c.t, "Root", nil, nil)
	block, _ := pem.Decode([]byte(fmt.Sprint(c.newIntermediateCSR(fleettest.PKI))))
	template, _ := newCA(c.t, "Issuing CA", nil, nil)
	template.KeyUsage |= x509.KeyUsageCRLSign
	template.SubjectKeyId = nil
	signed := c.signOffline(template, must.Get(x509.ParseCertificateRequest(block.Bytes))(c.t).PublicKey)
	c.fleet.Write(fleettest.PKI+"/intermediate/set-signed", map[string]any{"certificate": pemOf(signed)})
}

func (c *rotationFixture) signOffline(template *x509.Certificate, key any) *x509.Certificate {
	template.SignatureAlgorithm = x509.ECDSAWithSHA256
	return must.Get(x509.ParseCertificate(must.Get(x509.CreateCertificate(rand.Reader, template, c.root, key, c.offlineKey))(c.t)))(c.t)
}

// attack makes the given number of random changes. The host checks in after each change.
func (c *rotationFixture) attack(moves int) {
	for range moves {
		c.attacker.makeRandomChange()
		c.checkHost()
	}
}

// runInit runs omen init against whatever state the attacker has left. The command is allowed to
// fail.
func (c *rotationFixture) runInit() {
	plan, _ := admin.Init(openbao.Connect(c.t.Context()), admin.Setup{})
	c.t.Logf("omen init: %v", plan.Do())
	c.checkOpenBao()
}

// runReplace runs omen ca replace in whatever state the attacker has left. If that fails, the
// operator follows the hints: signs with the offline key, or restores the default issuer.
func (c *rotationFixture) runReplace() {
	for range 4 {
		r := admin.ReplaceCA(c.operator(), admin.Succession{})
		err := r.Do()
		c.t.Logf("omen ca replace, stage %s: %v", r.Stage, err)
		c.checkOpenBao()
		c.checkHost()
		hint := errhint.Of(err)
		switch {
		case err == nil && (c.pinnedNewRoot || r.Stage != admin.StageAnnounce):
			if r.Stage == admin.StageSwitch {
				c.defaultIssuerID = fmt.Sprint(c.fleet.Read(fleettest.PKI + "/config/issuers")["default"])
				c.attacker.protect(c.defaultIssuerID)
			}
			return
		case strings.Contains(hint, "-set_serial"):
			c.signAsHinted(hint)
		default:
			c.fleet.Write(fleettest.PKI+"/config/issuers", map[string]any{"default": c.defaultIssuerID})
			c.fleet.Patch(fleettest.PKI+"/issuer/"+c.defaultIssuerID, map[string]any{"manual_chain": []string{}})
		}
	}
}

func (c *rotationFixture) signAsHinted(hint string) {
	match := regexp.MustCompile(`(?s)(\S+/json) > new-root.pem.*-set_serial 0x(\w+)`).FindStringSubmatch(hint)
	next := parsePEM(c.t, c.fleet.Read(match[1])["certificate"])
	next.SerialNumber, _ = new(big.Int).SetString(match[2], 16)
	c.fleet.Write(fleettest.PKI+"/issuers/import/cert", map[string]any{"pem_bundle": pemOf(c.signOffline(next, next.PublicKey))})
}

func (c *rotationFixture) pinned() []*x509.Certificate {
	return must.Get(keypair.ParseCertificates(must.Get(os.ReadFile(c.host.config.PKI.Anchor))(c.t)))(c.t)
}

// checkHost makes the host poll the CAs, and verifies that the attacker controls none of the host's
// roots.
func (c *rotationFixture) checkHost() {
	c.t.Helper()
	must.OK(c.t, c.host.trustTracker().Poll(c.t.Context()))
	for _, root := range c.pinned() {
		if !root.Equal(c.root) {
			c.requireNotAttackerControlled("the host pins", root)
			c.pinnedNewRoot = true
		}
	}
}

// checkOpenBao verifies that the attacker controls neither the roots in the join document nor any
// CA that those roots have signed since the attack began.
func (c *rotationFixture) checkOpenBao() {
	c.t.Helper()
	roots := c.operator().Fleet().PKI.Roots()
	for _, root := range roots {
		c.requireNotAttackerControlled("the join document has", root)
	}
	for _, ca := range c.allCAs() {
		cert := ca.Certificate()
		signed := slices.ContainsFunc(append(roots, c.root), func(root *x509.Certificate) bool { return issuer.SignedBy(cert, root) })
		switch {
		case !signed || slices.ContainsFunc(c.originalCAs, cert.Equal):
		case c.attacker.hasGeneratedKey(cert):
			c.t.Fatalf("a root has signed the attacker's key, as %q", cert.Subject)
		case !cert.MaxPathLenZero: // skip the new issuing CA, which is in the attacker's mount
			c.requireNotAttackerControlled("a root has signed", cert)
		}
	}
}

// requireNotAttackerControlled fails the test if the attacker has generated the key of a CA, or can
// use that key in a mount.
func (c *rotationFixture) requireNotAttackerControlled(description string, cert *x509.Certificate) {
	c.t.Helper()
	if c.attacker.hasGeneratedKey(cert) || c.attacker.canSignAs(cert) {
		c.t.Fatalf("%s %q, whose key the attacker controls", description, cert.Subject)
	}
}

func (c *rotationFixture) allCAs() (cas []*openbao.CA) {
	operator := c.operator()
	for _, mount := range operator.PKI {
		cas = append(cas, operator.CAs(mount)...)
	}
	must.OK(c.t, operator.Err())
	return cas
}

func pemOf(cert *x509.Certificate) string {
	return string(issuer.EncodeCertificates([]*x509.Certificate{cert}))
}

func parsePEM(t *testing.T, text any) *x509.Certificate {
	t.Helper()
	return must.Get(keypair.ParseCertificates([]byte(fmt.Sprint(text))))(t)[0]
}

// withCrossSerial returns an input for sign-self-issued that yields a cross certificate with the
// serial number that marks a rotation.
func withCrossSerial(t *testing.T, root *x509.Certificate) string {
	t.Helper()
	_, throwaway := newCA(t, "throwaway", nil, nil)
	template := *root
	template.SerialNumber = issuer.CrossSerial(root)
	template.SignatureAlgorithm = x509.ECDSAWithSHA256
	parent := &x509.Certificate{RawSubject: root.RawSubject}
	return pemOf(must.Get(x509.ParseCertificate(must.Get(x509.CreateCertificate(rand.Reader, &template, parent, root.PublicKey, throwaway))(t)))(t))
}
