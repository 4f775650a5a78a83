// SPDX-License-Identifier: Apache-2.0

package provertest

import (
	"crypto/rsa"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// Attestation holds the fields of a TPMS_ATTEST.
type Attestation = attacker.Attestation

// PCRs represents a TPMS_PCR_SELECTION.
type PCRs = attacker.PCRs

// FakeTPM wraps an [attacker.TPM] that has an RSA-2048 endorsement key. Its methods fail the test
// instead of returning errors. Responding to a challenge does not change its state.
type FakeTPM struct {
	EK            *rsa.PrivateKey
	EKCertificate []byte
	AK            *attest.AK
	tpm           *attacker.TPM
}

// NewFakeTPM returns a FakeTPM whose EK is certified by v.
func NewFakeTPM(t testing.TB, v *Vendor) *FakeTPM {
	t.Helper()
	tpm, err := attacker.NewTPM(nil, attacker.RSA2048)
	must.OK(t, err)
	ek, ok := tpm.EK.(*rsa.PrivateKey)
	if !ok {
		t.Fatalf("EK of type %T", tpm.EK)
	}
	f := &FakeTPM{EK: ek, EKCertificate: v.Certify(t, ek.Public(), nil), tpm: tpm}
	f.setAK(t)
	return f
}

func (f *FakeTPM) setAK(t testing.TB) {
	t.Helper()
	ak, err := attest.ParseAK(f.tpm.AK.Public)
	must.OK(t, err)
	f.AK = ak
}

// NewAK replaces the attestation key with a random new key. This differs from a real TPM, which
// always derives the same key.
func (f *FakeTPM) NewAK(t testing.TB) {
	t.Helper()
	f.tpm = f.tpm.Clone() // clone first, because copies of f share the TPM
	must.OK(t, f.tpm.NewAK())
	f.setAK(t)
}

// StealAK makes f present and sign with the attestation key of another TPM.
func (f *FakeTPM) StealAK(from *FakeTPM) {
	f.tpm = f.tpm.Clone()
	f.tpm.AK = from.tpm.AK
	f.AK = from.AK
}

// TPM returns a clone of the underlying attacker.TPM, for operations that FakeTPM does not provide.
func (f *FakeTPM) TPM() *attacker.TPM {
	tpm := f.tpm.Clone()
	tpm.EKCertificate = f.EKCertificate
	return tpm
}

// Request returns the TPM's challenge request for role.
func (f *FakeTPM) Request(role string) attest.ChallengeRequest {
	return attest.ChallengeRequest{V: 1, Role: role, EKCertificate: f.EKCertificate, AKPublic: f.AK.Public()}
}

// Answer returns an honest login request, without keys, that responds to the challenge c.
func (f *FakeTPM) Answer(t testing.TB, c attest.Challenge, role, audience string) attest.LoginRequest {
	t.Helper()
	return f.AnswerWith(t, c, attest.LoginRequest{V: 1, Role: role, Audience: audience}, nil)
}

// AnswerWith completes the login request m by filling in its challenge, quote and signature. The
// caller sets the other fields. If mutate is not nil, it is applied to the quote before the quote
// is signed.
func (f *FakeTPM) AnswerWith(t testing.TB, c attest.Challenge, m attest.LoginRequest, mutate func(*Attestation)) attest.LoginRequest {
	t.Helper()
	login := attacker.Login{Role: m.Role, Audience: m.Audience, Keys: m.Keys, Ticket: m.Ticket, Quote: mutate}
	if c.Kind == attest.KindActivate {
		login.Secret = f.Unwrap(t, c.Credential)
	}
	if m.EventLogHash != nil {
		login.Binding = func(b *attest.Binding) { copy(b.EventLogHash[:], m.EventLogHash) }
	}
	proof, err := f.TPM().Answer(&c, login)
	must.OK(t, err)
	if m.EventLogHash == nil {
		m.EventLogHash = proof.EventLogHash
	}
	m.Challenge = proof.Challenge
	m.Quote = proof.Quote
	m.Signature = proof.Signature
	return m
}

// Unwrap simulates TPM2_ActivateCredential. It returns 32 zero bytes if c is for another EK or AK.
func (f *FakeTPM) Unwrap(t testing.TB, c *attest.Credential) []byte {
	t.Helper()
	secret, err := f.tpm.Activate(c)
	if err != nil {
		return make([]byte, attest.SecretSize)
	}
	return secret
}

// Sign signs raw with the attestation key and returns a marshaled TPMT_SIGNATURE.
func (f *FakeTPM) Sign(t testing.TB, raw []byte) []byte {
	t.Helper()
	signature, err := f.tpm.AK.Sign(raw)
	must.OK(t, err)
	return signature
}
