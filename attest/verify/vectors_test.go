// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"encoding/hex"
	"flag"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/provertest"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

const vectorsDir = "../testdata/vectors"

var update = flag.Bool("update", false, "regenerate the vectors in "+vectorsDir+" with swtpm")

// verifyVector runs all of the server's checks on a recorded login and returns the outcome.
func verifyVector(v *provertest.Vector) (provertest.Outcome, error) {
	var zero provertest.Outcome
	if err := v.Request.Check(); err != nil {
		return zero, err
	}
	trustedRoots, err := verify.ParseRoots(hardwareBundle([]byte(v.Roots)), nil)
	if err != nil {
		return zero, err
	}
	ek, err := verify.CheckEK(v.Request.EKCertificate, v.Request.Intermediates, trustedRoots, v.Now)
	if err != nil {
		return zero, err
	}
	ak, err := attest.ParseAK(v.Request.AKPublic)
	if err != nil {
		return zero, err
	}
	q, err := verify.Login(&v.Login, verify.Challenge{
		Kind: v.Kind, AK: ak, Secret: v.S, Selection: v.Selection,
	}, v.Audiences)
	if err != nil {
		return zero, err
	}
	return provertest.Outcome{
		TPMID: ek.TPMID, PCRDigest: hex.EncodeToString(q.PCRDigest[:]),
		ResetCount: q.ResetCount, RestartCount: q.RestartCount,
	}, nil
}

func TestVectors(t *testing.T) {
	if *update {
		recordVectors(t)
	}
	for name, v := range provertest.Vectors(t, vectorsDir) {
		t.Run(name, func(t *testing.T) {
			got, err := verifyVector(v)
			wantRule(t, err, v.Expect.Rule)
			got.Rule = v.Expect.Rule
			if got != v.Expect {
				t.Errorf("got %+v, want %+v", got, v.Expect)
			}
		})
	}
}

// recordVectors regenerates all test vectors using swtpm.
func recordVectors(t *testing.T) {
	t.Helper()
	testenv.Require(t, testenv.Swtpm())
	must.OK(t, os.RemoveAll(vectorsDir))
	must.OK(t, os.MkdirAll(vectorsDir, 0o755))
	tpm := tpmsim.Start(t)
	ca := tpmsim.TestCA(t)
	rsa := provertest.RSA(t, tpm)
	p384 := provertest.P384(t, tpm)
	base := provertest.Vector{
		Now: time.Now().UTC().Truncate(time.Second), Roots: string(ca.PEM()),
		Audiences: []string{audience}, Selection: selection,
	}
	valid := map[string]*provertest.Vector{
		"activate-rsa2048": recordLogin(t, base, rsa, attest.KindActivate, "RSA-2048 EK, first login"),
		"activate-p384":    recordLogin(t, base, p384, attest.KindActivate, "P-384 EK, first login"),
		"known":            recordLogin(t, base, rsa, attest.KindKnown, "pinned AK"),
	}
	for name, v := range valid {
		var err error
		v.Expect, err = verifyVector(v)
		must.OK(t, err)
		v.Write(t, filepath.Join(vectorsDir, name+".json"))
	}
	recordTamperedVectors(t, valid, provertest.P384(t, tpmsim.Device(t, 1)))
	recordInvalidAttestations(t, valid["known"], rsa, tpm)
}

func recordLogin(t *testing.T, v provertest.Vector, d *provertest.Device, kind attest.Kind, about string) *provertest.Vector {
	t.Helper()
	trustedRoots, err := verify.ParseRoots(hardwareBundle([]byte(v.Roots)), nil)
	must.OK(t, err)
	c, serverState := newChallenge(t, kind, d.EKCertificate, d.AK, trustedRoots)
	v.About = about
	v.Kind = kind
	v.S = serverState.Secret
	v.Request = d.Request("keylime")
	v.Login = d.Answer(t, c, "keylime", audience, [][]byte{{1}, {2}})
	return &v
}

// recordTamperedVectors writes vectors that each change one property of a valid login.
func recordTamperedVectors(t *testing.T, valid map[string]*provertest.Vector, otherDevice *provertest.Device) {
	t.Helper()
	for _, tc := range []struct {
		name, base, about string
		want              attest.Rule
		mutate            func(*provertest.Vector)
	}{
		{"version", "known", "version 2", attest.RuleSyntax, func(v *provertest.Vector) { v.Login.V = 2 }},
		{"quote-long", "known", "quote longer than its bound", attest.RuleSize, func(v *provertest.Vector) { v.Login.Quote = make([]byte, attest.MaxQuote+1) }},
		{"ek-bent", "activate-rsa2048", "one bit of the EK certificate's signature", attest.RuleEKCertificate, func(v *provertest.Vector) { v.Request.EKCertificate = flipBit(v.Request.EKCertificate, -1) }},
		{"ek-expired", "activate-rsa2048", "judged before the EK certificate was issued", attest.RuleEKCertificate, func(v *provertest.Vector) { v.Now = v.Now.AddDate(-1, 0, 0) }},
		{"ek-no-roots", "activate-p384", "no vendor is believed", attest.RuleEKCertificate, func(v *provertest.Vector) { v.Roots = "" }},
		{"ak-unrestricted", "known", "AK without the attribute restricted", attest.RuleAKShape, func(v *provertest.Vector) { v.Request.AKPublic[5] &^= 1 }},
		{"ak-trailing", "known", "byte after the AK's public area", attest.RuleAKShape, func(v *provertest.Vector) { v.Request.AKPublic = append(v.Request.AKPublic, 0) }},
		{"ak-of-another-tpm", "known", "AK of another TPM", attest.RuleSignature, func(v *provertest.Vector) { v.Request.AKPublic = otherDevice.AK.Public() }},
		{"quote-bent", "known", "one bit of the quote", attest.RuleSignature, func(v *provertest.Vector) { v.Login.Quote = flipBit(v.Login.Quote, 100) }},
		{"signature-bent", "known", "one bit of the signature", attest.RuleSignature, func(v *provertest.Vector) { v.Login.Signature = flipBit(v.Login.Signature, -1) }},
		{"signature-algorithm", "known", "signature that names another algorithm", attest.RuleSignature, func(v *provertest.Vector) { v.Login.Signature[1] = 0x14 }},
		{"secret-unproven", "activate-p384", "S is not the one that was quoted", attest.RuleEKAK, func(v *provertest.Vector) { v.S = flipBit(v.S, 0) }},
		{"replay", "known", "quote of an earlier challenge", attest.RuleFreshness, func(v *provertest.Vector) { v.S = flipBit(v.S, 0) }},
		{"keys", "known", "keys that were not quoted", attest.RuleFreshness, func(v *provertest.Vector) { v.Login.Keys = v.Login.Keys[:1] }},
		{"event-log-hash", "known", "hash of another event log", attest.RuleFreshness, func(v *provertest.Vector) { v.Login.EventLogHash = flipBit(v.Login.EventLogHash, 0) }},
		{"audience-rewritten", "known", "relayed with the audience rewritten", attest.RuleFreshness, func(v *provertest.Vector) { v.Login.Audience = "https://evil.example:8200||auth/tpm" }},
		{"audience-foreign", "known", "relayed as it was", attest.RuleAudience, func(v *provertest.Vector) { v.Audiences = []string{"https://other.example:8200||auth/tpm"} }},
		{"pcrs-more", "known", "quote over more PCRs than asked for", attest.RulePCRSelection, func(v *provertest.Vector) { v.Selection.PCRs = v.Selection.PCRs[:2] }},
		{"pcrs-bank", "known", "quote over another bank", attest.RulePCRSelection, func(v *provertest.Vector) { v.Selection.Bank = "sha384" }},
	} {
		v := valid[tc.base].Clone(t)
		tc.mutate(v)
		writeRejectedVector(t, v, tc.name, tc.about, tc.want)
	}
}

// recordInvalidAttestations writes vectors whose signatures are valid, but whose signed data is not
// an acceptable quote.
func recordInvalidAttestations(t *testing.T, known *provertest.Vector, d *provertest.Device, tpm *tpmsim.TPM) {
	t.Helper()
	v := known.Clone(t)
	v.Login.Quote, v.Login.Signature = d.Certify(t, extraData(v))
	writeRejectedVector(t, v, "certify-as-quote", "TPM2_Certify of the AK sent as a quote", attest.RuleQuoteType)

	owner := provertest.InHierarchy(t, tpm, tpm2.TPMRHOwner)
	v = known.Clone(t)
	v.Request.AKPublic = owner.AK.Public()
	v.Login = owner.Answer(t, attest.Challenge{
		Challenge: []byte{1}, PCRSelection: v.Selection, Kind: v.Kind, Nonce: v.S,
	}, "keylime", audience, v.Login.Keys)
	writeRejectedVector(t, v, "ak-in-owner-hierarchy", "AK whose counters the TPM obfuscates", attest.RuleAKHierarchy)

	fake := newFixture(t).tpm
	v = known.Clone(t)
	v.Request.AKPublic = fake.AK.Public()
	v.Login = fake.AnswerWith(t, attest.Challenge{
		Challenge: []byte{1}, PCRSelection: v.Selection, Kind: v.Kind, Nonce: v.S,
	}, v.Login, func(a *provertest.Attestation) { a.Magic = 0 })
	writeRejectedVector(t, v, "magic", "signed bytes that do not begin with TPM_GENERATED", attest.RuleQuoteType)
}

func extraData(v *provertest.Vector) []byte {
	h := attest.QuoteBinding(attest.Binding{Kind: v.Kind, Secret: v.S, Audience: v.Login.Audience, Keys: v.Login.Keys})
	return h[:]
}

func writeRejectedVector(t *testing.T, v *provertest.Vector, name, about string, want attest.Rule) {
	t.Helper()
	v.About = about
	v.Expect = provertest.Outcome{Rule: want}
	v.Write(t, filepath.Join(vectorsDir, "refused-"+name+".json"))
}
