// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

// panicStorage panics on any call. Tests use it where the TPM must not be accessed.
type panicStorage struct{ Storage }

// fakeStorage returns a fixed secret from Unseal, regardless of the blob and policy.
type fakeStorage struct {
	Storage
	secret []byte
}

func (s fakeStorage) Unseal(context.Context, tpm.Blob, tpm.SealPolicy) ([]byte, error) {
	return bytes.Clone(s.secret), nil
}

// currentPolicy returns a policy that matches the current values of the given PCRs.
func currentPolicy(t *testing.T, sim *tpmsim.TPM, pcrs ...int) Policy {
	t.Helper()
	policy := Policy{Bank: tpm2.TPMAlgSHA256, PCRs: pcrs, States: [][][]byte{nil}}
	for _, pcr := range pcrs {
		value, err := sim.PCR(pcr, tpm2.TPMAlgSHA256)
		if err != nil {
			t.Fatal(err)
		}
		policy.States[0] = append(policy.States[0], value)
	}
	return policy
}

func newSealedKey(t *testing.T, storage Storage, policy Policy) (*Key, []byte) {
	t.Helper()
	key, err := NewKey(t.Context(), ModeSealed, nil)
	if err != nil {
		t.Fatal(err)
	}
	text, err := key.Seal(t.Context(), storage, policy)
	if err != nil {
		t.Fatal(err)
	}
	return key, text
}

func TestSealUnsealRoundTrip(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	policy := currentPolicy(t, sim, 4, 7)
	storage := openStorage(t, sim)
	for name, policy := range map[string]Policy{"in this state": policy, "in any state": {}} {
		key, text := newSealedKey(t, storage, policy)
		if got, err := SealedPolicy(text); err != nil || len(got.States) != len(policy.States) || len(got.PCRs) != len(policy.PCRs) {
			t.Errorf("%s: the file says %v: %v", name, got, err)
		}
		private, err := Unseal(t.Context(), storage, text, key.SPKI())
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		want, err := key.PEM()
		if err != nil || !bytes.Equal(private.Reveal(), want.Reveal()) {
			t.Errorf("%s: another file than before came back: %v", name, err)
		}
		if scalar, err := key.signer().(*ecdsa.PrivateKey).Bytes(); err != nil || bytes.Contains(text, scalar) {
			t.Errorf("%s: the file shows the key", name)
		}
	}
}

func TestUnsealFailsInDifferentPCRState(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	other := currentPolicy(t, sim, 7)
	other.States[0][0] = bytes.Repeat([]byte{1}, 32)
	storage := openStorage(t, sim)
	key, text := newSealedKey(t, storage, other)
	if _, err := Unseal(t.Context(), storage, text, key.SPKI()); !errors.Is(err, tpm.ErrPCRMismatch) {
		t.Errorf("given out in a state it is not sealed to: %v", err)
	}
}

func TestSealRejectsFileModeKey(t *testing.T) {
	key, err := NewKey(t.Context(), ModeFile, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := key.Seal(t.Context(), panicStorage{}, Policy{}); err == nil {
		t.Error("a key of mode file was sealed")
	}
}

// sealedKeyFile returns a well-formed sealed key file. If mutate is not nil, it can modify the
// fields before they are encoded.
func sealedKeyFile(tb testing.TB, mutate func(*sealedKey)) []byte {
	tb.Helper()
	s := sealedKey{
		Version: sealedFormatVersion, Bank: tpm2.TPMAlgSHA256, PCRs: []int{7}, States: [][][]byte{{make([]byte, 32)}},
		Public: []byte{1}, Private: []byte("secret blob"),
	}
	if mutate != nil {
		mutate(&s)
	}
	text, err := s.encode()
	if err != nil {
		tb.Fatal(err)
	}
	return text
}

func TestInvalidSealedKeyFileIsRejected(t *testing.T) {
	good := string(sealedKeyFile(t, nil))
	if _, err := SealedPolicy([]byte(good)); err != nil {
		t.Fatal(err)
	}
	// These variants differ only in their formatting, and must be accepted.
	for name, text := range map[string]string{
		"spaced": " " + strings.ReplaceAll(good, ",", ", \n"), "without newline": strings.TrimSuffix(good, "\n"),
		"the version last": strings.Replace(strings.Replace(good, `"version":1,`, "", 1), "}", `,"version":1}`, 1),
	} {
		if _, err := SealedPolicy([]byte(text)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	mutated := func(mutate func(*sealedKey)) string { return string(sealedKeyFile(t, mutate)) }
	for name, text := range map[string]string{
		"nothing":           "",
		"no JSON":           "secret blob",
		"cut":               good[:len(good)-3],
		"two":               good + good,
		"unknown field":     strings.Replace(good, "{", `{"auth":"x",`, 1),
		"duplicate field":   strings.Replace(good, "{", `{"version":2,`, 1),
		"another version":   mutated(func(s *sealedKey) { s.Version = 2 }),
		"no public half":    mutated(func(s *sealedKey) { s.Public = nil }),
		"no private half":   mutated(func(s *sealedKey) { s.Private = nil }),
		"large half":        mutated(func(s *sealedKey) { s.Private = make([]byte, maxBlobSize+1) }),
		"large":             mutated(func(s *sealedKey) { s.Private = make([]byte, maxSealedFileSize) }),
		"states, no PCRs":   mutated(func(s *sealedKey) { s.PCRs = nil }),
		"PCRs, no states":   mutated(func(s *sealedKey) { s.States = nil }),
		"a bank of nothing": mutated(func(s *sealedKey) { s.PCRs, s.States = nil, nil }),
		"unknown bank":      mutated(func(s *sealedKey) { s.Bank = 0x7777 }),
		"PCR 24":            mutated(func(s *sealedKey) { s.PCRs = []int{24} }),
		"short value":       mutated(func(s *sealedKey) { s.States[0][0] = []byte{1} }),
		"nine states": mutated(func(s *sealedKey) {
			for len(s.States) <= tpm.MaxPolicyStates {
				s.States = append(s.States, s.States[0])
			}
		}),
	} {
		_, err := SealedPolicy([]byte(text))
		if err == nil {
			t.Errorf("%s: accepted", name)
			continue
		}
		if !errors.Is(err, errInvalidSealedKey) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v", name, err)
		}
		if _, err := Unseal(t.Context(), panicStorage{}, []byte(text), nil); !errors.Is(err, errInvalidSealedKey) {
			t.Errorf("%s: unseal: %v", name, err)
		}
	}
}

// TestUnsealRejectsWrongKey checks that unsealed data is validated before it is returned as a key,
// and never appears in an error.
func TestUnsealRejectsWrongKey(t *testing.T) {
	wantKey := newTestKey(t)
	otherKey := newTestKey(t)
	spki, err := x509.MarshalPKIXPublicKey(wantKey.Public())
	if err != nil {
		t.Fatal(err)
	}
	newKeyDER := func(curve elliptic.Curve) []byte {
		key, err := ecdsa.GenerateKey(curve, rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		newKeyDER, err := x509.MarshalECPrivateKey(key)
		if err != nil {
			t.Fatal(err)
		}
		return newKeyDER
	}
	wantDER, err := x509.MarshalECPrivateKey(wantKey)
	if err != nil {
		t.Fatal(err)
	}
	otherDER, err := x509.MarshalECPrivateKey(otherKey)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Unseal(t.Context(), fakeStorage{secret: wantDER}, sealedKeyFile(t, nil), spki); err != nil {
		t.Fatal(err)
	}
	for name, secret := range map[string][]byte{
		"nothing": nil, "text": []byte("a secret"), "another key": otherDER, "a key on P-384": newKeyDER(elliptic.P384()), "more than the key": append(bytes.Clone(wantDER), 0),
	} {
		private, err := Unseal(t.Context(), fakeStorage{secret: secret}, sealedKeyFile(t, nil), spki)
		if err == nil || private.Reveal() != nil {
			t.Errorf("%s: given out", name)
		} else if len(secret) > 0 && strings.Contains(err.Error(), string(secret)) {
			t.Errorf("%s: shown in %v", name, err)
		}
	}
}

// FuzzSealed checks that parsing never panics, that every accepted file survives a round trip, and
// that Unseal returns only the certificate's key.
func FuzzSealed(f *testing.F) {
	wantKey := newTestKey(f)
	der, err := x509.MarshalECPrivateKey(wantKey)
	if err != nil {
		f.Fatal(err)
	}
	spki, err := x509.MarshalPKIXPublicKey(wantKey.Public())
	if err != nil {
		f.Fatal(err)
	}
	f.Add(sealedKeyFile(f, nil), der)
	f.Add(sealedKeyFile(f, func(s *sealedKey) { s.Bank, s.PCRs, s.States = 0, nil, nil }), der)
	f.Add([]byte(`{"version":1,"public":"AQ==","private":"AQ=="}`), []byte{0x30, 0})
	f.Fuzz(func(t *testing.T, text, secret []byte) {
		policy, err := SealedPolicy(text)
		private, unsealErr := Unseal(t.Context(), fakeStorage{secret: secret}, text, spki)
		if err != nil {
			if unsealErr == nil {
				t.Error("a file that says no policy was opened")
			}
			return
		}
		s, err := parseSealedKey(text)
		if err != nil {
			t.Fatal(err)
		}
		if text, err = s.encode(); err != nil {
			t.Fatal(err)
		}
		if reparsed, err := parseSealedKey(text); err != nil || !reflect.DeepEqual(reparsed, s) {
			t.Error("written again it is another key")
		}
		if err := policy.Check(); err != nil {
			t.Error(err)
		}
		if unsealErr == nil {
			checkKeyEquals(t, private, wantKey)
		}
	})
}

func checkKeyEquals(t *testing.T, private PrivateKey, wantKey *ecdsa.PrivateKey) {
	t.Helper()
	block, _ := pem.Decode(private.Reveal())
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil || !wantKey.Equal(key) {
		t.Errorf("another key came back: %v", err)
	}
}
