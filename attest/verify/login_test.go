// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"bytes"
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"testing"
	"time"

	goattest "github.com/google/go-attestation/attest"
	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/provertest"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// newChallenge creates a challenge as the server would. It returns the message for the host and the
// state that the server retains.
func newChallenge(t testing.TB, kind attest.Kind, ekCertificate []byte, ak *attest.AK, trustedRoots *verify.Roots) (attest.Challenge, verify.Challenge) {
	t.Helper()
	secret := make([]byte, attest.SecretSize)
	if _, err := rand.Read(secret); err != nil {
		t.Fatal(err)
	}
	c := attest.Challenge{Challenge: []byte{1}, PCRSelection: selection, Kind: kind, Nonce: secret}
	if kind == attest.KindActivate {
		ek, err := verify.CheckEK(ekCertificate, nil, trustedRoots, time.Now())
		must.OK(t, err)
		c.Nonce = nil
		c.Credential, err = verify.Credential(rand.Reader, ek, ak, secret)
		must.OK(t, err)
	}
	must.OK(t, c.Check())
	return c, verify.Challenge{Kind: kind, AK: ak, Secret: secret, Selection: selection}
}

// TestLoginAcceptsSWTPMQuotes checks that Login accepts quotes from swtpm, and that go-attestation
// accepts them too.
func TestLoginAcceptsSWTPMQuotes(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	tpm := tpmsim.Start(t)
	ca := tpmsim.TestCA(t)
	trustedRoots, err := verify.ParseRoots(hardwareBundle(ca.PEM()), nil)
	must.OK(t, err)
	digest := sha256.Sum256([]byte("firmware"))
	must.OK(t, tpm.Extend(4, tpm2.TPMAlgSHA256, digest[:]))
	keys := [][]byte{{1}, {2}}
	for _, tc := range []struct {
		name   string
		kind   attest.Kind
		device *provertest.Device
	}{
		{"activate RSA-2048", attest.KindActivate, provertest.RSA(t, tpm)},
		{"activate P-384", attest.KindActivate, provertest.P384(t, tpm)},
		{"known", attest.KindKnown, provertest.RSA(t, tpm)},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c, serverState := newChallenge(t, tc.kind, tc.device.EKCertificate, tc.device.AK, trustedRoots)
			m := tc.device.Answer(t, c, "keylime", audience, keys)
			q, err := verify.Login(&m, serverState, []string{"https://other:8200||auth/tpm", audience})
			wantRule(t, err, "")
			if q.ResetCount == 0 || q.Clock == 0 || q.Firmware == 0 {
				t.Errorf("facts are missing: %+v", q)
			}
			verifyWithGoAttestation(t, tpm, tc.device.AK, &m, q)
		})
	}
}

// verifyWithGoAttestation uses go-attestation to verify the quote in m against PCR values that it
// reads from the TPM.
func verifyWithGoAttestation(t *testing.T, tpm *tpmsim.TPM, ak *attest.AK, m *attest.LoginRequest, q *verify.Quote) {
	t.Helper()
	var pcrs []goattest.PCR
	for _, i := range selection.PCRs {
		value, err := tpm.PCR(i, tpm2.TPMAlgSHA256)
		must.OK(t, err)
		pcrs = append(pcrs, goattest.PCR{Index: i, Digest: value, DigestAlg: crypto.SHA256})
	}
	public, err := goattest.ParseAKPublic(ak.Public())
	must.OK(t, err)
	err = public.Verify(goattest.Quote{Quote: m.Quote, Signature: m.Signature}, pcrs, q.ExtraData)
	must.OK(t, err)
	values := sha256.New()
	for _, p := range pcrs {
		values.Write(p.Digest)
	}
	if !bytes.Equal(values.Sum(nil), q.PCRDigest[:]) {
		t.Error("pcrDigest is not the hash of the PCRs")
	}
}

// The TPM does not obfuscate the reset count for an AK in the endorsement hierarchy, so a reboot
// must increment it by exactly one.
func TestRebootIncrementsResetCount(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	tpm := tpmsim.Start(t)
	device := provertest.RSA(t, tpm)
	resetCount := func() uint32 {
		c, serverState := newChallenge(t, attest.KindKnown, nil, device.AK, nil)
		m := device.Answer(t, c, "keylime", audience, nil)
		q, err := verify.Login(&m, serverState, []string{audience})
		wantRule(t, err, "")
		return q.ResetCount
	}
	before := resetCount()
	must.OK(t, tpm.Reboot())
	if after := resetCount(); after != before+1 {
		t.Errorf("resetCount went from %d to %d", before, after)
	}
}

// Each case in this test changes one property of a valid login. mutateQuote runs before the quote
// is signed, so that the signature is valid and only the expected check can reject the login.
func TestLoginRejectsTamperedRequests(t *testing.T) {
	type loginInput struct {
		m         *attest.LoginRequest
		c         *verify.Challenge
		audiences *[]string
	}
	f := newFixture(t)
	for _, tc := range []struct {
		name          string
		mutateQuote   func(*provertest.Attestation)
		mutateRequest func(loginInput)
		kind          attest.Kind // challenge kind to test, or empty for both
		want          attest.Rule
	}{
		{name: "good", want: ""},
		{name: "incomplete", mutateRequest: func(l loginInput) { l.m.Quote = nil }, want: attest.RuleSyntax},
		{name: "long quote", mutateRequest: func(l loginInput) { l.m.Quote = make([]byte, attest.MaxQuote+1) }, want: attest.RuleSize},

		{name: "tampered quote", mutateRequest: func(l loginInput) { l.m.Quote = flipBit(l.m.Quote, 60) }, want: attest.RuleSignature},
		{name: "tampered signature", mutateRequest: func(l loginInput) { l.m.Signature = flipBit(l.m.Signature, -1) }, want: attest.RuleSignature},
		{name: "signature by another AK", mutateRequest: func(l loginInput) { l.m.Signature = f.otherTPM.Sign(t, l.m.Quote) }, want: attest.RuleSignature},
		{name: "signature that says RSASSA", mutateRequest: func(l loginInput) { l.m.Signature[1] = 0x14 }, want: attest.RuleSignature},
		{name: "signature that says SHA-1", mutateRequest: func(l loginInput) { l.m.Signature[3] = 0x04 }, want: attest.RuleSignature},
		{name: "signature without r", mutateRequest: func(l loginInput) { l.m.Signature = []byte{0, 0x18, 0, 0x0b, 0, 0, 0, 1, 1} }, want: attest.RuleSignature},
		{name: "signature with r = 0", mutateRequest: func(l loginInput) { clear(l.m.Signature[6:38]) }, want: attest.RuleSignature},
		{name: "signature with trailing byte", mutateRequest: func(l loginInput) { l.m.Signature = append(l.m.Signature, 0) }, want: attest.RuleSignature},
		{name: "signature with long r", mutateRequest: func(l loginInput) {
			l.m.Signature = append([]byte{0, 0x18, 0, 0x0b, 0, 33, 0}, l.m.Signature[6:]...)
		}, want: attest.RuleSignature},
		{name: "signature cut", mutateRequest: func(l loginInput) { l.m.Signature = l.m.Signature[:20] }, want: attest.RuleSignature},

		{name: "magic of a software key", mutateQuote: func(a *provertest.Attestation) { a.Magic = 0 }, want: attest.RuleQuoteType},
		{name: "certify sent as quote", mutateQuote: func(a *provertest.Attestation) { a.Type = uint16(tpm2.TPMSTAttestCertify) }, want: attest.RuleQuoteType},
		{name: "creation sent as quote", mutateQuote: func(a *provertest.Attestation) { a.Type = uint16(tpm2.TPMSTAttestCreation) }, want: attest.RuleQuoteType},
		{name: "trailing byte", mutateQuote: func(a *provertest.Attestation) { a.Trailing = []byte{0} }, want: attest.RuleQuoteType},
		{name: "safe is 2", mutateQuote: func(a *provertest.Attestation) { a.Safe = 2 }, want: attest.RuleQuoteType},
		{name: "pcrDigest of SHA-1", mutateQuote: func(a *provertest.Attestation) { a.Digest = a.Digest[:20] }, want: attest.RuleQuoteType},
		{name: "pcrDigest of SHA-384", mutateQuote: func(a *provertest.Attestation) { a.Digest = make([]byte, 48) }, want: attest.RuleQuoteType},
		{name: "17 selections", mutateQuote: func(a *provertest.Attestation) {
			a.Selections = make([]provertest.PCRs, 17)
		}, want: attest.RuleQuoteType},

		{name: "AK in the owner hierarchy", mutateQuote: func(a *provertest.Attestation) { a.Signer = ownerQualifiedName(f.tpm.AK) }, want: attest.RuleAKHierarchy},
		{name: "plain Name as signer", mutateQuote: func(a *provertest.Attestation) { a.Signer = f.tpm.AK.Name() }, want: attest.RuleAKHierarchy},
		{name: "no signer", mutateQuote: func(a *provertest.Attestation) { a.Signer = nil }, want: attest.RuleAKHierarchy},

		{name: "S was not unwrapped", kind: attest.KindActivate, mutateRequest: func(l loginInput) { l.c.Secret = flipBit(l.c.Secret, 0) }, want: attest.RuleEKAK},
		{name: "another nonce", kind: attest.KindKnown, mutateRequest: func(l loginInput) { l.c.Secret = flipBit(l.c.Secret, 0) }, want: attest.RuleFreshness},
		{name: "keys changed", kind: attest.KindKnown, mutateRequest: func(l loginInput) { l.m.Keys = [][]byte{{9}} }, want: attest.RuleFreshness},
		{name: "keys changed", kind: attest.KindActivate, mutateRequest: func(l loginInput) { l.m.Keys = [][]byte{{9}} }, want: attest.RuleEKAK},
		{name: "event log hash changed", kind: attest.KindKnown, mutateRequest: func(l loginInput) { l.m.EventLogHash = flipBit(l.m.EventLogHash, 0) }, want: attest.RuleFreshness},
		{name: "relayed, audience rewritten", kind: attest.KindKnown, mutateRequest: func(l loginInput) {
			l.m.Audience = "https://evil.example:8200||auth/tpm"
		}, want: attest.RuleFreshness},
		{name: "answer to a challenge of the other kind", kind: attest.KindActivate, mutateRequest: func(l loginInput) { l.c.Kind = attest.KindKnown }, want: attest.RuleFreshness},
		{name: "no extraData", kind: attest.KindKnown, mutateQuote: func(a *provertest.Attestation) { a.ExtraData = nil }, want: attest.RuleFreshness},
		{name: "extraData with more", kind: attest.KindKnown, mutateQuote: func(a *provertest.Attestation) { a.ExtraData = append(a.ExtraData, 0) }, want: attest.RuleFreshness},

		{name: "no PCRs", mutateQuote: func(a *provertest.Attestation) { a.Selections = nil }, want: attest.RulePCRSelection},
		{name: "empty bitmap", mutateQuote: func(a *provertest.Attestation) { a.Selections[0].Bitmap = make([]byte, 3) }, want: attest.RulePCRSelection},
		{name: "fewer PCRs", mutateQuote: func(a *provertest.Attestation) { a.Selections[0].Bitmap[0] &^= 0x80 }, want: attest.RulePCRSelection},
		{name: "more PCRs", mutateQuote: func(a *provertest.Attestation) { a.Selections[0].Bitmap[2] |= 1 }, want: attest.RulePCRSelection},
		{name: "short bitmap", mutateQuote: func(a *provertest.Attestation) { a.Selections[0].Bitmap = a.Selections[0].Bitmap[:1] }, want: attest.RulePCRSelection},
		{name: "another bank", mutateQuote: func(a *provertest.Attestation) { a.Selections[0].Bank = uint16(tpm2.TPMAlgSHA1) }, want: attest.RulePCRSelection},
		{name: "listed twice", mutateQuote: func(a *provertest.Attestation) { a.Selections = append(a.Selections, a.Selections[0]) }, want: attest.RulePCRSelection},

		{name: "made for another server", mutateRequest: func(l loginInput) { *l.audiences = []string{"https://spire.funlab.casa:8200||auth/other"} }, want: attest.RuleAudience},
		{name: "no audience configured", mutateRequest: func(l loginInput) { *l.audiences = nil }, want: attest.RuleAudience},
	} {
		for _, kind := range []attest.Kind{attest.KindActivate, attest.KindKnown} {
			if tc.kind != "" && tc.kind != kind {
				continue
			}
			t.Run(tc.name+" "+string(kind), func(t *testing.T) {
				challenge, serverState := newChallenge(t, kind, f.tpm.EKCertificate, f.tpm.AK, mustParseRoots(t, f.vendor.PEM()))
				req := f.tpm.AnswerWith(t, challenge, attest.LoginRequest{V: 1, Role: "keylime", Audience: audience, Keys: [][]byte{{1}}}, tc.mutateQuote)
				audiences := []string{audience}
				if tc.mutateRequest != nil {
					tc.mutateRequest(loginInput{m: &req, c: &serverState, audiences: &audiences})
				}
				q, err := verify.Login(&req, serverState, audiences)
				wantRule(t, err, tc.want)
				if (q == nil) != (tc.want != "") {
					t.Errorf("quote %v with %v", q, err)
				}
			})
		}
	}
}

// The host presents the EK of one TPM and the AK of another TPM.
func TestLoginRejectsAKFromOtherTPM(t *testing.T) {
	f := newFixture(t)
	trustedRoots := mustParseRoots(t, f.vendor.PEM())
	impostor := *f.tpm
	impostor.StealAK(f.otherTPM)
	challenge, serverState := newChallenge(t, attest.KindActivate, f.otherTPM.EKCertificate, f.tpm.AK, trustedRoots)
	m := f.tpm.Answer(t, challenge, "keylime", audience)
	_, err := verify.Login(&m, serverState, []string{audience})
	wantRule(t, err, attest.RuleEKAK)

	// Activate the credential for one AK, but sign the quote with another.
	challenge, serverState = newChallenge(t, attest.KindActivate, f.tpm.EKCertificate, f.tpm.AK, trustedRoots)
	m = impostor.Answer(t, challenge, "keylime", audience)
	_, err = verify.Login(&m, serverState, []string{audience})
	wantRule(t, err, attest.RuleSignature)
}

// Every proper prefix of a quote or a signature must be rejected without a panic.
func TestLoginRejectsTruncatedInput(t *testing.T) {
	f := newFixture(t)
	challenge, serverState := newChallenge(t, attest.KindKnown, nil, f.tpm.AK, nil)
	valid := f.tpm.Answer(t, challenge, "keylime", audience)
	for i := range valid.Quote {
		m := valid
		m.Quote = valid.Quote[:i]
		m.Signature = f.tpm.Sign(t, m.Quote)
		want := attest.RuleQuoteType
		if i == 0 {
			want = attest.RuleSyntax
		}
		_, err := verify.Login(&m, serverState, []string{audience})
		wantRule(t, err, want)
	}
	for i := 1; i < len(valid.Signature); i++ {
		m := valid
		m.Signature = valid.Signature[:i]
		_, err := verify.Login(&m, serverState, []string{audience})
		wantRule(t, err, attest.RuleSignature)
	}
}

func ownerQualifiedName(ak *attest.AK) []byte {
	h := sha256.Sum256(append(binary.BigEndian.AppendUint32(nil, uint32(tpm2.TPMRHOwner)), ak.Name()...))
	return append([]byte{0, 0x0b}, h[:]...)
}

// A TPM on which the bank is not active quotes no PCR. Login must accept such a quote only if
// TakesUnmeasured is set.
func TestLoginWithEmptyQuote(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	tpm := tpmsim.Start(t)
	must.OK(t, tpm.Allocate(tpm2.TPMAlgSHA1))
	device := provertest.RSA(t, tpm)
	c, serverState := newChallenge(t, attest.KindKnown, device.EKCertificate, device.AK, nil)
	m := device.Answer(t, c, "keylime", audience, nil)
	_, err := verify.Login(&m, serverState, []string{audience})
	wantRule(t, err, attest.RulePCRSelection)
	serverState.TakesUnmeasured = true
	q, err := verify.Login(&m, serverState, []string{audience})
	wantRule(t, err, "")
	if !q.Unmeasured {
		t.Errorf("a quote over PCRs: %+v", q)
	}
	must.OK(t, tpm.Allocate(tpm2.TPMAlgSHA256))
	m = device.Answer(t, c, "keylime", audience, nil)
	q, err = verify.Login(&m, serverState, []string{audience})
	if err != nil || q.Unmeasured {
		t.Errorf("with the bank: %+v, %v", q, err)
	}
}
