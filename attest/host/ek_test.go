// SPDX-License-Identifier: Apache-2.0

package host_test

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// newHostWithoutEKCertificates returns a host whose TPM stores no EK certificates, as some vendors
// ship them.
func newHostWithoutEKCertificates(t *testing.T) *testHost {
	t.Helper()
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	must.OK(t, sim.UndefineNV(0x1c00002))
	must.OK(t, sim.UndefineNV(0x1c00016))
	return newTestHost(t, sim)
}

// challengeRequest returns the host's challenge request. For an uncertified EK, it also checks the
// TPM ID.
func (h *testHost) challengeRequest(t *testing.T) (request *attest.ChallengeRequest, err error) {
	t.Helper()
	h.withProver(t, func(prover *host.Prover) {
		if request, err = prover.Request(t.Context(), "keylime"); err == nil {
			key, _ := x509.ParsePKIXPublicKey(request.EKPublic)
			if id, _ := attest.NewTPMID(key); request.EKPublic != nil && prover.TPMID() != id {
				t.Errorf("TPM ID %s, want %s", prover.TPMID(), id)
			}
		}
	})
	return request, err
}

// deriveEK returns the public key that the TPM derives from an EK template.
func deriveEK(t *testing.T, sim *tpmsim.TPM, template tpm2.TPMTPublic) crypto.PublicKey {
	t.Helper()
	created, err := tpm2.CreatePrimary{PrimaryHandle: tpm2.TPMRHEndorsement, InPublic: tpm2.New2B(template)}.Execute(sim)
	if err != nil {
		t.Fatal(err)
	}
	if _, err = (tpm2.FlushContext{FlushHandle: created.ObjectHandle}).Execute(sim); err != nil {
		t.Fatal(err)
	}
	public, err := created.OutPublic.Contents()
	if err != nil {
		t.Fatal(err)
	}
	key, err := tpm2.Pub(*public)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func TestLoginWithUncertifiedEK(t *testing.T) {
	for ek, wantEK := range map[string]string{"": "rsa2048", "auto": "rsa2048", "p256": "p256", "p384": "p384"} {
		t.Run(ek, func(t *testing.T) {
			h := newHostWithoutEKCertificates(t)
			h.config.EK = ek
			h.config.Uncertified = true
			request, err := h.challengeRequest(t)
			if err != nil {
				t.Fatal(err)
			}
			key, err := x509.ParsePKIXPublicKey(request.EKPublic)
			if err != nil || request.EKCertificate != nil {
				t.Fatalf("request %+v, %v", request, err)
			}
			h.renew(t, attest.KindActivate)
			h.renew(t, attest.KindKnown)
			if h.commands.Total() != 1 {
				t.Errorf("a renewal sent %v", h.commands.Counts())
			}
			h.withProver(t, func(prover *host.Prover) {
				identity, err := prover.Identity(t.Context(), attest.Selection{Bank: "sha256", PCRs: []int{0}})
				if err != nil {
					t.Fatal(err)
				}
				id, _ := attest.NewTPMID(key)
				if identity.TPMID != id || identity.EK != wantEK || identity.EKCertificate != nil || !bytes.Equal(identity.EKPublic, request.EKPublic) {
					t.Errorf("identity %+v", identity)
				}
			})
		})
	}
}

func TestUncertifiedEKEqualsCertifiedEK(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	certifiedRequest, err := h.challengeRequest(t)
	if err != nil {
		t.Fatal(err)
	}
	h.config.Uncertified = true
	uncertifiedRequest, err := h.challengeRequest(t)
	if err != nil {
		t.Fatal(err)
	}
	certificate, err := x509.ParseCertificate(certifiedRequest.EKCertificate)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(certificate.RawSubjectPublicKeyInfo, uncertifiedRequest.EKPublic) || uncertifiedRequest.EKCertificate != nil {
		t.Error("another key")
	}
	h.config.Uncertified = false
	secondRequest, err := h.challengeRequest(t)
	if err != nil || !bytes.Equal(secondRequest.EKCertificate, certifiedRequest.EKCertificate) || secondRequest.EKPublic != nil {
		t.Errorf("back to the certificate: %+v, %v", secondRequest, err)
	}
}

// TestUncertifiedEKRequiresOptIn checks that a host uses an uncertified EK only if the
// configuration asks for it. An uncertified EK in the TPM record is not enough.
func TestUncertifiedEKRequiresOptIn(t *testing.T) {
	h := newHostWithoutEKCertificates(t)
	h.config.Uncertified = true
	h.renew(t, attest.KindActivate)
	h.config.Uncertified = false
	if _, err := h.challengeRequest(t); !errors.Is(err, host.ErrNoCertificate) {
		t.Errorf("error is %v", err)
	}
}

// TestForeignKeyAtEKHandleIsIgnored checks that another program's key at the EK's persistent handle
// is not mistaken for the EK.
func TestForeignKeyAtEKHandleIsIgnored(t *testing.T) {
	h := newHostWithoutEKCertificates(t)
	h.config.Uncertified = true
	h.config.EK = "p256"
	want, err := h.challengeRequest(t)
	if err != nil {
		t.Fatal(err)
	}
	key, err := tpm2.CreatePrimary{PrimaryHandle: tpm2.TPMRHOwner, InPublic: tpm2.New2B(tpm2.ECCSRKTemplate)}.Execute(h.sim)
	if err != nil {
		t.Fatal(err)
	}
	_, err = tpm2.EvictControl{Auth: tpm2.TPMRHOwner, ObjectHandle: &tpm2.NamedHandle{Handle: key.ObjectHandle, Name: key.Name},
		PersistentHandle: 0x8101000a}.Execute(h.sim)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := (tpm2.FlushContext{FlushHandle: key.ObjectHandle}).Execute(h.sim); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(h.config.StateDir); err != nil {
		t.Fatal(err)
	}
	got, err := h.challengeRequest(t)
	if err != nil || !bytes.Equal(got.EKPublic, want.EKPublic) {
		t.Errorf("%v", err)
	}
}

// Some vendors supply the EK certificate and its intermediates separately instead of storing them
// in the TPM.
func TestLoginWithEKCertificateFromFile(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newHostWithoutEKCertificates(t)
	ca := tpmsim.TestCA(t)
	issue := func(key crypto.PublicKey, serial int64) []byte {
		der, err := ca.Issue(&x509.Certificate{SerialNumber: big.NewInt(serial)}, key)
		if err != nil {
			t.Fatal(err)
		}
		return der
	}
	h.config.EKCertificate = issue(deriveEK(t, h.sim, tpm2.ECCEKTemplate), 7)
	h.config.EKIntermediates = [][]byte{ca.Issuer().Raw}
	request, err := h.challengeRequest(t)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(request.EKCertificate, h.config.EKCertificate) || len(request.Intermediates) != 1 ||
		!bytes.Equal(request.Intermediates[0], ca.Issuer().Raw) {
		t.Errorf("request %+v", request)
	}
	h.renew(t, attest.KindActivate)
	h.renew(t, attest.KindKnown)
	if h.commands.Total() != 1 {
		t.Errorf("a renewal sent %v", h.commands.Counts())
	}
	h.config.EKCertificate = issue(deriveEK(t, h.sim, tpm2.ECCEKTemplate), 8)
	if request, err = h.challengeRequest(t); err != nil || !bytes.Equal(request.EKCertificate, h.config.EKCertificate) {
		t.Errorf("a new certificate for the same key: %v", err)
	}
	h.config.EK = "rsa2048"
	if _, err := host.Open(t.Context(), h.config); err == nil || !strings.Contains(err.Error(), "for a p256 key") {
		t.Errorf("of another class than configured: %v", err)
	}
	otherKey, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	h.config.EK = ""
	h.config.EKCertificate = issue(otherKey.Public(), 9)
	if _, err := h.challengeRequest(t); !errors.Is(err, host.ErrEKMismatch) {
		t.Errorf("of another TPM: %v", err)
	}
}

// Some vendors have issued certificates with negative serial numbers. The host passes them on, and
// the server decides whether to accept them.
func TestEKCertificateWithNegativeSerial(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newHostWithoutEKCertificates(t)
	key := deriveEK(t, h.sim, tpm2.RSAEKTemplate)
	der, err := tpmsim.TestCA(t).Issue(&x509.Certificate{SerialNumber: big.NewInt(7)}, key)
	if err != nil {
		t.Fatal(err)
	}
	positiveSerial := []byte{0xa0, 3, 2, 1, 2, 2, 1, 7}
	negativeSerial := []byte{0xa0, 3, 2, 1, 2, 2, 1, 0xf9}
	der = bytes.Replace(der, positiveSerial, negativeSerial, 1)
	if !bytes.Contains(der, negativeSerial) {
		t.Fatal("no serial number to mutate")
	}
	if err := h.sim.DefineNV(0x1c00002, tpm2.TPMANV{OwnerRead: true, AuthRead: true}, der); err != nil {
		t.Fatal(err)
	}
	if request, err := h.challengeRequest(t); err != nil || !bytes.Equal(request.EKCertificate, der) {
		t.Errorf("%v", err)
	}
}

func TestConfigCheckRejectsInvalidEKSettings(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	der := tpmsim.TestCA(t).Issuer().Raw
	for name, config := range map[string]host.Config{
		"none and a certificate":    {Uncertified: true, EKCertificate: der},
		"none and intermediates":    {Uncertified: true, EKIntermediates: [][]byte{der}},
		"too many intermediates":    {EKIntermediates: make([][]byte, attest.MaxIntermediates+1)},
		"no certificate":            {EKCertificate: []byte("hello")},
		"bytes behind":              {EKCertificate: append(bytes.Clone(der), 0)},
		"not of an endorsement key": {EKCertificate: der}, // RSA-3072, the issuer's key type, is not valid for an EK
	} {
		if err := config.Check(); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestInconsistentEKRecordIsIgnored(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	h := newTestHost(t, tpmsim.Start(t))
	h.config.Uncertified = true
	h.renew(t, attest.KindKnown)
	path := filepath.Join(h.config.StateDir, host.RecordName)
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for name, change := range map[string][2]string{
		"source": {`"source": "none"`, `"source": "file"`}, "unknown source": {`"source": "none"`, `"source": "cloud"`},
		"no key": {`"ek_public": "MII`, `"ek_public": "AII`}, "certificate too": {`"ek_public"`, `"ek_certificate": "MIIB", "ek_public"`},
	} {
		corrupt := bytes.Replace(good, []byte(change[0]), []byte(change[1]), 1)
		if bytes.Equal(corrupt, good) {
			t.Fatalf("%s: nothing to mutate in %s", name, good)
		}
		if err := os.WriteFile(path, corrupt, 0o600); err != nil {
			t.Fatal(err)
		}
		h.renew(t, attest.KindKnown)
		if h.commands.Total() == 1 {
			t.Errorf("%s: a corrupt record was used", name)
		}
	}
}
