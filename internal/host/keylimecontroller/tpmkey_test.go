// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"errors"
	"math/big"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/fakekeylime"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// newEKPublicAreas returns one public area for each supported EK type, keyed by TPM ID.
func newEKPublicAreas(tb testing.TB) map[attest.TPMID][]byte {
	tb.Helper()
	keys := []crypto.PublicKey{&rsa.PublicKey{N: new(big.Int).SetBytes(slices.Repeat([]byte{0xc1}, 256)), E: 65537}}
	for _, curve := range []elliptic.Curve{elliptic.P256(), elliptic.P384()} {
		key, err := ecdsa.GenerateKey(curve, rand.Reader)
		must.OK(tb, err)
		keys = append(keys, key.Public())
	}
	areas := map[attest.TPMID][]byte{}
	for _, key := range keys {
		public, err := attest.EKPublic(key)
		id, idErr := attest.NewTPMID(key)
		must.OK(tb, err, idErr)
		areas[id] = tpm2.Marshal(tpm2.New2B(*public))
	}
	return areas
}

// The registrar encrypts its challenge to the first key that it parses. An attacker must not be
// able to claim another host's TPM ID by appending that host's key.
func TestTPMIDOfAcceptsOnlyStandardKeys(t *testing.T) {
	areas := newEKPublicAreas(t)
	for want, area := range areas {
		if id := tpmIDOf(area); id != want {
			t.Errorf("got %q, want %s", id, want)
		}
		tamperedArea := slices.Clone(area)
		tamperedArea[9] ^= 2 // flip the fixedTPM attribute
		others := [][]byte{nil, area[1:], area[:len(area)-1], tamperedArea}
		for _, own := range areas {
			others = append(others, slices.Concat(own, area))
		}
		for _, other := range others {
			if id := tpmIDOf(other); id != "" {
				t.Errorf("%x is %s", other, id)
			}
		}
	}
}

func FuzzTPMIDOf(f *testing.F) {
	for _, area := range newEKPublicAreas(f) {
		f.Add(area)
	}
	f.Fuzz(func(t *testing.T, area []byte) {
		if id := tpmIDOf(area); id != "" && id.Check() != nil {
			t.Errorf("got %q", id)
		}
	})
}

// tpmQuote returns a quote in Keylime's format from a software TPM, and its attestation key.
func tpmQuote(tb testing.TB, device *tpmsim.TPM, unique byte, nonce string) (quote string, ak []byte) {
	tb.Helper()
	scheme := tpm2.TPMTECCScheme{Scheme: tpm2.TPMAlgECDSA, Details: tpm2.NewTPMUAsymScheme(tpm2.TPMAlgECDSA, &tpm2.TPMSSigSchemeECDSA{HashAlg: tpm2.TPMAlgSHA256})}
	key, err := tpm2.CreatePrimary{PrimaryHandle: tpm2.TPMRHEndorsement, InPublic: tpm2.New2B(tpm2.TPMTPublic{
		Type: tpm2.TPMAlgECC, NameAlg: tpm2.TPMAlgSHA256,
		ObjectAttributes: tpm2.TPMAObject{FixedTPM: true, FixedParent: true, SensitiveDataOrigin: true, UserWithAuth: true, Restricted: true, SignEncrypt: true},
		Parameters:       tpm2.NewTPMUPublicParms(tpm2.TPMAlgECC, &tpm2.TPMSECCParms{CurveID: tpm2.TPMECCNistP256, Scheme: scheme}),
		Unique:           tpm2.NewTPMUPublicID(tpm2.TPMAlgECC, &tpm2.TPMSECCPoint{X: tpm2.TPM2BECCParameter{Buffer: []byte{unique}}}),
	})}.Execute(device)
	must.OK(tb, err)
	quoted, err := tpm2.Quote{
		SignHandle: tpm2.NamedHandle{Handle: key.ObjectHandle, Name: key.Name}, QualifyingData: tpm2.TPM2BData{Buffer: []byte(nonce)},
		InScheme: tpm2.TPMTSigScheme{Scheme: tpm2.TPMAlgNull},
	}.Execute(device)
	must.OK(tb, err)
	encode := base64.StdEncoding.EncodeToString
	return "r" + encode(quoted.Quoted.Bytes()) + ":" + encode(tpm2.Marshal(quoted.Signature)) + ":", tpm2.Marshal(key.OutPublic)
}

func startTPM(tb testing.TB) *tpmsim.TPM {
	tb.Helper()
	testenv.Require(tb, testenv.Swtpm())
	device, err := tpmsim.DeviceState(tb, 1).Start(tpmsim.Options{})
	must.OK(tb, err)
	tb.Cleanup(func() {
		if err := device.Stop(); err != nil {
			tb.Error(err)
		}
	})
	return device
}

func TestVerifyQuote(t *testing.T) {
	device := startTPM(t)
	quote, ak := tpmQuote(t, device, 1, "nonce")
	_, otherAK := tpmQuote(t, device, 2, "nonce")
	if _, err := verifyQuote(quote, "nonce", ak); err != nil {
		t.Errorf("a valid quote: %v", err)
	}
	if _, err := verifyQuote(quote, "nonce", otherAK); !errors.Is(err, errQuoteSignature) {
		t.Errorf("another key: %v", err)
	}
	if _, err := verifyQuote(quote, "fresh", ak); err == nil {
		t.Error("a replayed quote was accepted")
	}
}

func FuzzVerifyQuote(f *testing.F) {
	quote, ak := tpmQuote(f, startTPM(f), 1, "nonce")
	f.Add(quote, ak)
	f.Add("r::", []byte{0})
	f.Fuzz(func(t *testing.T, quote string, ak []byte) {
		if _, err := verifyQuote(quote, "a nonce that no seed answers", ak); err == nil {
			t.Errorf("accepted %q", quote)
		}
	})
}

func TestDamagedQuoteIsRejected(t *testing.T) {
	quote, ak := tpmQuote(t, startTPM(t), 1, "nonce")
	fields := strings.Split(quote[1:], ":")
	parts := [][]byte{must.Get(base64.StdEncoding.DecodeString(fields[0]))(t), must.Get(base64.StdEncoding.DecodeString(fields[1]))(t)}
	for n, part := range parts {
		for i := range part {
			flipped := slices.Clone(part)
			flipped[i] ^= 0x81
			for _, damaged := range [][]byte{part[:i], flipped} {
				input := slices.Clone(parts)
				input[n] = damaged
				if _, err := verifySignedQuote(input[0], input[1], ak, "nonce"); err == nil {
					t.Errorf("accepted %x as part %d", damaged, n)
				}
			}
		}
	}
}

func TestOtherSignedDataIsNotAQuote(t *testing.T) {
	ak := fakekeylime.NewKey(t)
	certification := tpm2.Marshal(tpm2.TPMSAttest{
		Magic: tpm2.TPMGeneratedValue, Type: tpm2.TPMSTAttestCertify, ExtraData: tpm2.TPM2BData{Buffer: []byte("nonce")},
		Attested: tpm2.NewTPMUAttest(tpm2.TPMSTAttestCertify, &tpm2.TPMSCertifyInfo{}),
	})
	quote, _ := (&fakekeylime.Machine{AK: ak}).Quote("nonce")
	external := slices.Clone(quote)
	external[0] = 0 // an AK signs any data that does not start with TPM_GENERATED_VALUE
	for name, message := range map[string][]byte{"quote": quote, "certification": certification, "external": external, "text": []byte("nonce")} {
		_, err := verifySignedQuote(message, ak.Sign(message), ak.Public, "nonce")
		if (err == nil) != (name == "quote") {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestRSASignatureMustMatchMessage(t *testing.T) {
	key := testca.NewRSAKey(t)
	_, digest := digestOf(tpm2.TPMAlgSHA256, []byte("signed"))
	for scheme, options := range map[tpm2.TPMAlgID]crypto.SignerOpts{tpm2.TPMAlgRSASSA: crypto.SHA256, tpm2.TPMAlgRSAPSS: &rsa.PSSOptions{Hash: crypto.SHA256}} {
		content := &tpm2.TPMSSignatureRSA{Hash: tpm2.TPMAlgSHA256}
		content.Sig.Buffer = must.Get(key.Sign(rand.Reader, digest, options))(t)
		signature := &tpm2.TPMTSignature{SigAlg: scheme, Signature: tpm2.NewTPMUSignature(scheme, content)}
		for message, want := range map[string]bool{"signed": true, "other": false} {
			if got := verifySignature(key.Public(), []byte(message), signature); got != want {
				t.Errorf("scheme %#x, message %q: got %t", scheme, message, got)
			}
		}
	}
}
