// SPDX-License-Identifier: Apache-2.0

package attacker_test

import (
	"bytes"
	"crypto/rsa"
	"crypto/x509"
	"encoding/binary"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// loadAK creates the standard AK in swtpm and flushes it when the test ends.
func loadAK(t *testing.T, tpm *tpmsim.TPM) (ak tpm2.AuthHandle, public []byte) {
	t.Helper()
	created, err := tpm2.CreatePrimary{
		PrimaryHandle: tpm2.TPMRHEndorsement, InPublic: tpm2.New2B(attest.AKTemplate()),
	}.Execute(tpm)
	must.OK(t, err)
	t.Cleanup(func() { flush(t, tpm, created.ObjectHandle) })
	return tpm2.AuthHandle{Handle: created.ObjectHandle, Name: created.Name, Auth: tpm2.PasswordAuth(nil)}, created.OutPublic.Bytes()
}

func flush(t *testing.T, tpm *tpmsim.TPM, handle tpm2.TPMHandle) {
	t.Helper()
	_, err := tpm2.FlushContext{FlushHandle: handle}.Execute(tpm)
	must.OK(t, err)
}

// newMatchingFakeTPM returns an attacker.TPM that mirrors swtpm's state at the time of the
// attestation in raw. It has the same AK public area, counters and PCR values.
func newMatchingFakeTPM(t *testing.T, tpm *tpmsim.TPM, akPublic, raw []byte) *attacker.TPM {
	t.Helper()
	fake := newTestTPM(t, nil, attacker.P256)
	if len(fake.AK.Public) != len(akPublic) || !bytes.Equal(fake.AK.Public[:20], akPublic[:20]) {
		t.Errorf("AK of another shape: %x, of swtpm %x", fake.AK.Public, akPublic)
	}
	fake.AK.Public = akPublic
	clock := raw[4+2+2+34+2+32:]
	fake.Counters = attacker.Counters{
		Clock:    binary.BigEndian.Uint64(clock) - 1, // the next attestation increments the clock
		Reset:    binary.BigEndian.Uint32(clock[8:]),
		Restart:  binary.BigEndian.Uint32(clock[12:]),
		Unsafe:   clock[16] == 0,
		Firmware: binary.BigEndian.Uint64(clock[17:]),
	}
	for pcr := range 24 {
		value, err := tpm.PCR(pcr, tpm2.TPMAlgSHA256)
		must.OK(t, err)
		if pcr > 15 && !bytes.Equal(value, fake.PCR(tpm2.TPMAlgSHA256, pcr)) {
			t.Errorf("PCR %d begins as %x", pcr, value)
		}
		fake.SetPCR(tpm2.TPMAlgSHA256, pcr, value)
	}
	return fake
}

// TestAttestationsMatchSWTPM checks that attacker.TPM produces the same quotes and certifications
// as swtpm, byte for byte.
func TestAttestationsMatchSWTPM(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	tpm := tpmsim.Start(t)
	must.OK(t, tpm.Extend(4, tpm2.TPMAlgSHA256, hashForBank([]byte("boot loader"))))
	ak, public := loadAK(t, tpm)
	extraData := hashForBank([]byte("binding"))
	for _, selection := range []attest.Selection{
		{Bank: "sha256", PCRs: []int{0, 2, 4, 7}}, {Bank: "sha256", PCRs: []int{0, 4, 8, 17, 23}},
	} {
		quote, err := tpm2.Quote{
			SignHandle: ak, QualifyingData: tpm2.TPM2BData{Buffer: extraData},
			InScheme: tpm2.TPMTSigScheme{Scheme: tpm2.TPMAlgNull}, PCRSelect: selection.TPM(),
		}.Execute(tpm)
		must.OK(t, err)
		fake := newMatchingFakeTPM(t, tpm, public, quote.Quoted.Bytes())
		if got := fake.Quote(extraData, selection).Bytes(); !bytes.Equal(got, quote.Quoted.Bytes()) {
			t.Errorf("quote\n%x, of swtpm\n%x", got, quote.Quoted.Bytes())
		}
		signature, err := fake.AK.Sign(quote.Quoted.Bytes())
		must.OK(t, err)
		if swtpmSignature := tpm2.Marshal(quote.Signature); len(signature) != len(swtpmSignature) || !bytes.Equal(signature[:6], swtpmSignature[:6]) {
			t.Errorf("signature %x, of swtpm %x", signature, swtpmSignature)
		}
	}
	certifyResp, err := tpm2.Certify{
		ObjectHandle: ak, SignHandle: ak, QualifyingData: tpm2.TPM2BData{Buffer: extraData},
		InScheme: tpm2.TPMTSigScheme{Scheme: tpm2.TPMAlgNull},
	}.Execute(tpm)
	must.OK(t, err)
	fake := newMatchingFakeTPM(t, tpm, public, certifyResp.CertifyInfo.Bytes())
	got := fake.Certify(extraData, fake.AK.Name(), tpm2.TPMRHEndorsement).Bytes()
	if !bytes.Equal(got, certifyResp.CertifyInfo.Bytes()) {
		t.Errorf("certification\n%x, of swtpm\n%x", got, certifyResp.CertifyInfo.Bytes())
	}
}

// TestKeyNameMatchesSWTPM checks that attest.KeyName computes the correct Name for two keys: a key
// that swtpm creates from attest.KeyTemplate, and a key from NewKey.
func TestKeyNameMatchesSWTPM(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	tpm := tpmsim.Start(t)
	created, err := tpm2.CreatePrimary{
		PrimaryHandle: tpm2.TPMRHOwner, InPublic: tpm2.New2B(attest.KeyTemplate()),
	}.Execute(tpm)
	must.OK(t, err)
	defer flush(t, tpm, created.ObjectHandle)
	area, err := created.OutPublic.Contents()
	must.OK(t, err)
	public, err := tpm2.Pub(*area)
	must.OK(t, err)
	spki, err := x509.MarshalPKIXPublicKey(public)
	must.OK(t, err)
	name, err := attest.KeyName(spki)
	must.OK(t, err)
	if !bytes.Equal(name, created.Name.Buffer) {
		t.Errorf("Name %x, of swtpm %x", name, created.Name.Buffer)
	}
	key, err := attacker.NewKey(nil)
	must.OK(t, err)
	if name, err := attest.KeyName(key.SPKI); err != nil || !bytes.Equal(name, key.Name) {
		t.Errorf("Name %x of a key whose SPKI says %x (%v)", key.Name, name, err)
	}
}

// TestActivateUnwrapsSWTPMCredential checks, for every EK type, that attacker.TPM can activate a
// credential that swtpm created with TPM2_MakeCredential.
func TestActivateUnwrapsSWTPMCredential(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	tpm := tpmsim.Start(t)
	for _, kind := range keyKinds {
		t.Run(string(kind), func(t *testing.T) {
			fake := newTestTPM(t, nil, kind)
			ek, err := attest.EKPublic(fake.EK.Public())
			must.OK(t, err)
			if key, ok := fake.EK.(*rsa.PrivateKey); ok && key.E != 65537 {
				t.Fatalf("exponent %d", key.E)
			}
			loaded, err := tpm2.LoadExternal{InPublic: tpm2.New2B(*ek), Hierarchy: tpm2.TPMRHNull}.Execute(tpm)
			must.OK(t, err)
			defer flush(t, tpm, loaded.ObjectHandle)
			secret := hashForBank([]byte(kind))
			wrapped, err := tpm2.MakeCredential{
				Handle: loaded.ObjectHandle, Credential: tpm2.TPM2BDigest{Buffer: secret},
				ObjectName: tpm2.TPM2BName{Buffer: fake.AK.Name()},
			}.Execute(tpm)
			must.OK(t, err)
			got, err := fake.Activate(&attest.Credential{Blob: wrapped.CredentialBlob.Buffer, Secret: wrapped.Secret.Buffer})
			must.OK(t, err)
			if !bytes.Equal(got, secret) {
				t.Errorf("unwrapped %x, want %x", got, secret)
			}
		})
	}
}
