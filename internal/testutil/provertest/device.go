// SPDX-License-Identifier: Apache-2.0

package provertest

import (
	"crypto"
	"crypto/sha256"
	"crypto/x509"
	"testing"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

// Device is a host with a real TPM. Each operation recreates the AK and flushes it afterward, so
// that no object remains loaded.
type Device struct {
	EKCertificate []byte
	AK            *attest.AK
	tpm           transport.TPM
	ek            ekLocation
	hierarchy     tpm2.TPMHandle // hierarchy in which the AK is created
}

// ekLocation describes where a TPM stores an endorsement key and how to satisfy the key's policy.
type ekLocation struct {
	certIndex      tpm2.TPMHandle // NV index of the EK certificate
	handle         tpm2.TPMHandle // persistent handle of the EK
	hash           tpm2.TPMAlgID
	policyBranches []tpm2.TPM2BDigest // branches of TPM2_PolicyOR, if the policy uses it
}

var (
	rsaEK  = ekLocation{certIndex: 0x01c00002, handle: 0x81010001, hash: tpm2.TPMAlgSHA256}
	p384EK = ekLocation{
		certIndex: 0x01c00016, handle: 0x81010016, hash: tpm2.TPMAlgSHA384,
		policyBranches: []tpm2.TPM2BDigest{{Buffer: attest.EKPolicyA384}, {Buffer: attest.EKPolicyC384}},
	}
)

// RSA returns a Device that uses the TPM's RSA-2048 endorsement key.
func RSA(t testing.TB, tpm transport.TPM) *Device {
	t.Helper()
	return openDevice(t, tpm, rsaEK)
}

// P384 returns a Device that uses the TPM's P-384 endorsement key.
func P384(t testing.TB, tpm transport.TPM) *Device {
	t.Helper()
	return openDevice(t, tpm, p384EK)
}

// p256Handle is the persistent handle for the P-256 EK. The TCG handle registry reserves it for an
// additional endorsement key.
const p256Handle tpm2.TPMHandle = 0x8101000a

// P256 creates a persistent P-256 endorsement key, calls issue to certify it, and returns a Device
// that uses the key. swtpm provisions neither this key nor a certificate for it.
func P256(t testing.TB, tpm transport.TPM, issue func(*x509.Certificate, crypto.PublicKey) ([]byte, error)) *Device {
	t.Helper()
	created, err := tpm2.CreatePrimary{
		PrimaryHandle: tpm2.TPMRHEndorsement,
		InPublic:      tpm2.New2B(tpm2.ECCEKTemplate),
	}.Execute(tpm)
	must.OK(t, err)
	_, err = tpm2.EvictControl{
		Auth:             tpm2.TPMRHOwner,
		ObjectHandle:     tpm2.NamedHandle{Handle: created.ObjectHandle, Name: created.Name},
		PersistentHandle: p256Handle,
	}.Execute(tpm)
	must.OK(t, err)
	_, err = tpm2.FlushContext{FlushHandle: created.ObjectHandle}.Execute(tpm)
	must.OK(t, err)
	area, err := created.OutPublic.Contents()
	must.OK(t, err)
	public, err := tpm2.Pub(*area)
	must.OK(t, err)
	certificate, err := issue(EKTemplate(t, public), public)
	must.OK(t, err)
	return openWithCertificate(t, tpm, ekLocation{handle: p256Handle, hash: tpm2.TPMAlgSHA256}, certificate)
}

func openDevice(t testing.TB, tpm transport.TPM, ek ekLocation) *Device {
	t.Helper()
	return openWithCertificate(t, tpm, ek, readNV(t, tpm, ek.certIndex))
}

func openWithCertificate(t testing.TB, tpm transport.TPM, ek ekLocation, certificate []byte) *Device {
	t.Helper()
	return initAK(t, &Device{tpm: tpm, ek: ek, EKCertificate: certificate, hierarchy: tpm2.TPMRHEndorsement})
}

// InHierarchy returns a Device whose AK is a primary key of hierarchy instead of the endorsement
// hierarchy. The Device can only respond to challenges of kind "known".
func InHierarchy(t testing.TB, tpm transport.TPM, hierarchy tpm2.TPMHandle) *Device {
	t.Helper()
	return initAK(t, &Device{tpm: tpm, hierarchy: hierarchy})
}

func initAK(t testing.TB, d *Device) *Device {
	t.Helper()
	d.withAK(t, func(_ tpm2.NamedHandle, public []byte) {
		var err error
		d.AK, err = attest.ParseAK(public)
		must.OK(t, err)
	})
	return d
}

// Request returns the device's challenge request for role.
func (d *Device) Request(role string) attest.ChallengeRequest {
	return attest.ChallengeRequest{V: 1, Role: role, EKCertificate: d.EKCertificate, AKPublic: d.AK.Public()}
}

// Answer returns a login request that responds to the challenge c. The quote is bound to keys,
// which may be nil.
func (d *Device) Answer(t testing.TB, c attest.Challenge, role, audience string, keys [][]byte) attest.LoginRequest {
	t.Helper()
	m := attest.LoginRequest{
		V: 1, Role: role, Challenge: c.Challenge, Audience: audience,
		EventLogHash: make([]byte, sha256.Size), Keys: keys,
	}
	d.withAK(t, func(ak tpm2.NamedHandle, _ []byte) {
		secret := c.Nonce
		if c.Kind == attest.KindActivate {
			secret = d.activate(t, ak, c.Credential)
		}
		binding := attest.QuoteBinding(attest.Binding{Kind: c.Kind, Secret: secret, Audience: audience, Keys: keys})
		m.Quote, m.Signature = quote(t, d.tpm, ak, binding[:], c.PCRSelection)
	})
	return m
}

// Unwrap runs TPM2_ActivateCredential and returns the secret in c.
func (d *Device) Unwrap(t testing.TB, c *attest.Credential) (secret []byte) {
	t.Helper()
	d.withAK(t, func(ak tpm2.NamedHandle, _ []byte) { secret = d.activate(t, ak, c) })
	return secret
}

// Certify runs TPM2_Certify with the AK as both object and signer. The result is a validly signed
// attestation that is not a quote.
func (d *Device) Certify(t testing.TB, qualifyingData []byte) (raw, signature []byte) {
	t.Helper()
	d.withAK(t, func(ak tpm2.NamedHandle, _ []byte) {
		signer := tpm2.AuthHandle{Handle: ak.Handle, Name: ak.Name, Auth: tpm2.PasswordAuth(nil)}
		resp, err := tpm2.Certify{
			ObjectHandle:   signer,
			SignHandle:     signer,
			QualifyingData: tpm2.TPM2BData{Buffer: qualifyingData},
			InScheme:       tpm2.TPMTSigScheme{Scheme: tpm2.TPMAlgNull},
		}.Execute(d.tpm)
		must.OK(t, err)
		raw = resp.CertifyInfo.Bytes()
		signature = tpm2.Marshal(resp.Signature)
	})
	return raw, signature
}

func (d *Device) withAK(t testing.TB, fn func(ak tpm2.NamedHandle, public []byte)) {
	t.Helper()
	created, err := tpm2.CreatePrimary{
		PrimaryHandle: d.hierarchy,
		InPublic:      tpm2.New2B(attest.AKTemplate()),
	}.Execute(d.tpm)
	must.OK(t, err)
	defer func() {
		_, err := tpm2.FlushContext{FlushHandle: created.ObjectHandle}.Execute(d.tpm)
		must.OK(t, err)
	}()
	fn(tpm2.NamedHandle{Handle: created.ObjectHandle, Name: created.Name}, created.OutPublic.Bytes())
}

func (d *Device) activate(t testing.TB, ak tpm2.NamedHandle, c *attest.Credential) []byte {
	t.Helper()
	ek, err := tpm2.ReadPublic{ObjectHandle: d.ek.handle}.Execute(d.tpm)
	must.OK(t, err)
	resp, err := tpm2.ActivateCredential{
		ActivateHandle: ak,
		KeyHandle: tpm2.AuthHandle{
			Handle: d.ek.handle, Name: ek.Name, Auth: tpm2.Policy(d.ek.hash, 16, d.ek.satisfyPolicy),
		},
		CredentialBlob: tpm2.TPM2BIDObject{Buffer: c.Blob},
		Secret:         tpm2.TPM2BEncryptedSecret{Buffer: c.Secret},
	}.Execute(d.tpm)
	must.OK(t, err)
	return resp.CertInfo.Buffer
}

func (e ekLocation) satisfyPolicy(tpm transport.TPM, session tpm2.TPMISHPolicy, nonce tpm2.TPM2BNonce) error {
	_, err := tpm2.PolicySecret{
		AuthHandle: tpm2.TPMRHEndorsement, PolicySession: session, NonceTPM: nonce,
	}.Execute(tpm)
	if err != nil || e.policyBranches == nil {
		return err
	}
	_, err = tpm2.PolicyOr{PolicySession: session, PHashList: tpm2.TPMLDigest{Digests: e.policyBranches}}.Execute(tpm)
	return err
}

func quote(t testing.TB, tpm transport.TPM, ak tpm2.NamedHandle, qualifyingData []byte, s attest.Selection) (raw, signature []byte) {
	t.Helper()
	resp, err := tpm2.Quote{
		SignHandle:     tpm2.AuthHandle{Handle: ak.Handle, Name: ak.Name, Auth: tpm2.PasswordAuth(nil)},
		QualifyingData: tpm2.TPM2BData{Buffer: qualifyingData},
		InScheme:       tpm2.TPMTSigScheme{Scheme: tpm2.TPMAlgNull},
		PCRSelect:      s.TPM(),
	}.Execute(tpm)
	must.OK(t, err)
	return resp.Quoted.Bytes(), tpm2.Marshal(resp.Signature)
}

func readNV(t testing.TB, tpm transport.TPM, index tpm2.TPMHandle) []byte {
	t.Helper()
	public, err := tpm2.NVReadPublic{NVIndex: index}.Execute(tpm)
	must.OK(t, err)
	area, err := public.NVPublic.Contents()
	must.OK(t, err)
	var content []byte
	for len(content) < int(area.DataSize) {
		chunk, err := tpm2.NVRead{
			AuthHandle: tpm2.AuthHandle{Handle: tpm2.TPMRHOwner, Auth: tpm2.PasswordAuth(nil)},
			NVIndex:    tpm2.NamedHandle{Handle: index, Name: public.NVName},
			Size:       min(512, area.DataSize-uint16(len(content))),
			Offset:     uint16(len(content)),
		}.Execute(tpm)
		must.OK(t, err)
		content = append(content, chunk.Data.Buffer...)
	}
	return content
}
