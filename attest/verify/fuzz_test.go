// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"crypto/elliptic"
	"encoding/json"
	"errors"
	"reflect"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/provertest"
)

// wantNilOrRefusal fails the test if err is neither nil nor an *attest.Refusal.
func wantNilOrRefusal(t *testing.T, err error) {
	t.Helper()
	var r *attest.Refusal
	if err != nil && !errors.As(err, &r) {
		t.Fatalf("error without a rule: %v", err)
	}
}

// FuzzLogin signs each input with the AK, so that the fuzzer reaches the checks that follow
// signature verification. An accepted quote must have the layout of the honest quote, with
// extraData at the same offset.
func FuzzLogin(f *testing.F) {
	fix := newFixture(f)
	challenge, serverState := newChallenge(f, attest.KindKnown, nil, fix.tpm.AK, nil)
	valid := fix.tpm.Answer(f, challenge, "keylime", audience)
	f.Add(valid.Quote)
	for _, v := range provertest.Vectors(f, vectorsDir) {
		f.Add(v.Login.Quote)
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		m := valid
		m.Quote = raw
		m.Signature = fix.tpm.Sign(t, raw)
		q, err := verify.Login(&m, serverState, []string{audience})
		wantNilOrRefusal(t, err)
		if err == nil && string(q.ExtraData) != string(raw[44:76]) {
			t.Fatalf("accepted %x", raw)
		}
	})
}

// FuzzSignature checks that Login never accepts a signature that the AK did not create.
func FuzzSignature(f *testing.F) {
	fix := newFixture(f)
	challenge, serverState := newChallenge(f, attest.KindKnown, nil, fix.tpm.AK, nil)
	valid := fix.tpm.Answer(f, challenge, "keylime", audience)
	f.Add(fix.otherTPM.Sign(f, valid.Quote))
	for _, v := range provertest.Vectors(f, vectorsDir) {
		f.Add(v.Login.Signature)
	}
	f.Fuzz(func(t *testing.T, signature []byte) {
		m := valid
		m.Signature = signature
		_, err := verify.Login(&m, serverState, []string{audience})
		wantNilOrRefusal(t, err)
		if err == nil {
			t.Fatalf("accepted %x", signature)
		}
	})
}

// FuzzEK checks that CheckEK never accepts a certificate that the trusted vendor did not sign.
func FuzzEK(f *testing.F) {
	fix := newFixture(f)
	unrelatedVendor := provertest.NewVendor(f)
	trustedRoots, err := verify.ParseRoots(hardwareBundle([]byte(unrelatedVendor.PEM())), nil)
	must.OK(f, err)
	f.Add(fix.tpm.EKCertificate, fix.vendor.Certificate.Raw)
	ca := newTestCA(f, elliptic.P256())
	f.Add(ca.withSerial(f, fix.tpm.EKCertificate, 0x80, 1), ca.certificate.Raw)
	for _, name := range []string{"stm-rsa", "infineon-p256", "google-rsa"} {
		f.Add(readRealEK(f, name), []byte{})
	}
	for _, v := range provertest.Vectors(f, vectorsDir) {
		f.Add(v.Request.EKCertificate, []byte{})
	}
	f.Fuzz(func(t *testing.T, der, intermediate []byte) {
		_, err := verify.CheckEK(der, [][]byte{intermediate}, trustedRoots, time.Now())
		wantNilOrRefusal(t, err)
		if err == nil {
			t.Fatalf("accepted %x", der)
		}
	})
}

// FuzzParseAK checks that attest.ParseAK accepts only public areas that match the AK template byte
// for byte.
func FuzzParseAK(f *testing.F) {
	for _, v := range provertest.Vectors(f, vectorsDir) {
		f.Add(v.Request.AKPublic)
	}
	f.Fuzz(func(t *testing.T, public []byte) {
		ak, err := attest.ParseAK(public)
		wantNilOrRefusal(t, err)
		if err == nil && string(ak.Public()) != string(public) {
			t.Fatalf("%x became %x", public, ak.Public())
		}
	})
}

// FuzzDecodeLogin checks that every accepted login request survives a JSON round trip, and that
// every error is a refusal.
func FuzzDecodeLogin(f *testing.F) {
	for _, v := range provertest.Vectors(f, vectorsDir) {
		addJSONSeed(f, v.Login)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := attest.DecodeLoginRequest(b)
		wantNilOrRefusal(t, err)
		if err == nil {
			roundTrip(t, m, attest.DecodeLoginRequest)
		}
	})
}

// FuzzDecodeChallenge is like FuzzDecodeLogin, but for challenge requests.
func FuzzDecodeChallenge(f *testing.F) {
	for _, v := range provertest.Vectors(f, vectorsDir) {
		addJSONSeed(f, v.Request)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := attest.DecodeChallengeRequest(b)
		wantNilOrRefusal(t, err)
		if err == nil {
			roundTrip(t, m, attest.DecodeChallengeRequest)
		}
	})
}

func addJSONSeed(f *testing.F, message any) {
	f.Helper()
	b, err := json.Marshal(message)
	must.OK(f, err)
	f.Add(b)
}

func roundTrip[M any](t *testing.T, m *M, decode func([]byte) (*M, error)) {
	t.Helper()
	b, err := json.Marshal(m)
	must.OK(t, err)
	decoded, err := decode(b)
	wantRule(t, err, "")
	reencoded, err := json.Marshal(decoded)
	must.OK(t, err)
	if !reflect.DeepEqual(b, reencoded) {
		t.Fatalf("%s became %s", b, reencoded)
	}
}
