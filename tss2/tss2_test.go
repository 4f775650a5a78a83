// SPDX-License-Identifier: Apache-2.0

package tss2

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/asn1"
	"encoding/base64"
	"encoding/pem"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"
)

// newTestKey returns a Key like one that a TPM would create, and its public key. If mutate is not
// nil, it can modify the public area.
func newTestKey(tb testing.TB, mutate func(*tpm2.TPMTPublic)) (Key, *ecdsa.PublicKey) {
	tb.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		tb.Fatal(err)
	}
	point, err := private.PublicKey.Bytes()
	if err != nil {
		tb.Fatal(err)
	}
	area := tpm2.TPMTPublic{
		Type: tpm2.TPMAlgECC, NameAlg: tpm2.TPMAlgSHA256,
		ObjectAttributes: tpm2.TPMAObject{FixedTPM: true, FixedParent: true, SensitiveDataOrigin: true, UserWithAuth: true, NoDA: true, SignEncrypt: true},
		Parameters:       eccParameters(tpm2.TPMECCNistP256, tpm2.TPMTECCScheme{Scheme: tpm2.TPMAlgNull}),
		Unique: tpm2.NewTPMUPublicID(tpm2.TPMAlgECC, &tpm2.TPMSECCPoint{
			X: tpm2.TPM2BECCParameter{Buffer: point[1:33]}, Y: tpm2.TPM2BECCParameter{Buffer: point[33:]},
		}),
	}
	if mutate != nil {
		mutate(&area)
	}
	return Key{Parent: 0x81000001, Public: tpm2.Marshal(&area), Private: bytes.Repeat([]byte{0xa5}, 126)}, &private.PublicKey
}

func eccParameters(curve tpm2.TPMECCCurve, scheme tpm2.TPMTECCScheme) tpm2.TPMUPublicParms {
	return tpm2.NewTPMUPublicParms(tpm2.TPMAlgECC, &tpm2.TPMSECCParms{
		Symmetric: tpm2.TPMTSymDefObject{Algorithm: tpm2.TPMAlgNull}, Scheme: scheme,
		CurveID: curve, KDF: tpm2.TPMTKDFScheme{Scheme: tpm2.TPMAlgNull},
	})
}

func ecdsaScheme(hash tpm2.TPMAlgID) tpm2.TPMTECCScheme {
	return tpm2.TPMTECCScheme{Scheme: tpm2.TPMAlgECDSA, Details: tpm2.NewTPMUAsymScheme(tpm2.TPMAlgECDSA, &tpm2.TPMSSigSchemeECDSA{HashAlg: hash})}
}

func mustPEM(tb testing.TB, key Key) []byte {
	tb.Helper()
	text, err := key.PEM()
	if err != nil {
		tb.Fatal(err)
	}
	return text
}

func TestRoundTrip(t *testing.T) {
	for _, parent := range []uint32{0x81000001, 0x40000001, 0, 0xffffffff} {
		key, public := newTestKey(t, nil)
		key.Parent = parent
		text := mustPEM(t, key)
		for name, encoded := range map[string][]byte{"as written": text, "without the last newline": bytes.TrimSpace(text), "spaced": append([]byte("\n \n"), text...)} {
			got, err := Parse(encoded)
			if err != nil {
				t.Fatalf("0x%08x %s: %v", parent, name, err)
			}
			if got.Parent != parent || !bytes.Equal(got.Public, key.Public) || !bytes.Equal(got.Private, key.Private) {
				t.Errorf("0x%08x %s: another key came back", parent, name)
			}
			if gotPublic, err := got.PublicKey(); err != nil || !gotPublic.Equal(public) {
				t.Errorf("0x%08x %s: public key: %v", parent, name, err)
			}
		}
	}
}

// TestPEMHasExpectedASN1Structure decodes the file independently with encoding/asn1. It must have
// no optional fields, and each TPM2B must include its size.
func TestPEMHasExpectedASN1Structure(t *testing.T) {
	key, _ := newTestKey(t, nil)
	block, _ := pem.Decode(mustPEM(t, key))
	var file struct {
		Type            asn1.ObjectIdentifier
		EmptyAuth       bool `asn1:"explicit,tag:0"`
		Parent          int64
		Public, Private []byte
	}
	if rest, err := asn1.Unmarshal(block.Bytes, &file); err != nil || len(rest) > 0 {
		t.Fatal(err)
	}
	if file.Type.String() != "2.23.133.10.1.3" || !file.EmptyAuth || file.Parent != 0x81000001 {
		t.Errorf("type %s, emptyAuth %v, parent 0x%x", file.Type, file.EmptyAuth, file.Parent)
	}
	if want := append([]byte{0, byte(len(key.Private))}, key.Private...); !bytes.Equal(file.Private, want) {
		t.Error("the private half is not a TPM2B_PRIVATE")
	}
	if want := append([]byte{0, byte(len(key.Public))}, key.Public...); !bytes.Equal(file.Public, want) {
		t.Error("the public half is not a TPM2B_PUBLIC")
	}
}

func TestPEMRejectsInvalidPartSizes(t *testing.T) {
	for name, mutate := range map[string]func(*Key){
		"no public half":      func(k *Key) { k.Public = nil },
		"no private half":     func(k *Key) { k.Private = nil },
		"large private half":  func(k *Key) { k.Private = make([]byte, maxPartSize+1) },
		"public half of 64KB": func(k *Key) { k.Public = make([]byte, 1<<16) },
	} {
		key, _ := newTestKey(t, nil)
		mutate(&key)
		if _, err := key.PEM(); err == nil {
			t.Errorf("%s: written", name)
		}
	}
}

// keyWithOptionalFields is the key file's ASN.1 structure, including optional fields that this
// package does not support.
type keyWithOptionalFields struct {
	Type            asn1.ObjectIdentifier
	EmptyAuth       bool   `asn1:"optional,explicit,tag:0"`
	Policy          []int  `asn1:"optional,omitempty,explicit,tag:1"`
	Secret          []byte `asn1:"optional,omitempty,explicit,tag:2"`
	Description     string `asn1:"optional,omitempty,utf8,explicit,tag:4"`
	Parent          int64
	Public, Private []byte
}

func TestParseRejectsInvalidFiles(t *testing.T) {
	key, _ := newTestKey(t, nil)
	good := string(mustPEM(t, key))
	block, _ := pem.Decode([]byte(good))
	toPEM := func(b []byte) string { return string(pem.EncodeToMemory(&pem.Block{Type: Label, Bytes: b})) }
	withFields := func(mutate func(*keyWithOptionalFields)) string {
		f := keyWithOptionalFields{Type: oidLoadableKey, EmptyAuth: true, Parent: 0x81000001, Public: encodeTPM2B(key.Public), Private: encodeTPM2B(key.Private)}
		mutate(&f)
		b, err := asn1.Marshal(f)
		if err != nil {
			t.Fatal(err)
		}
		return toPEM(b)
	}
	if _, err := Parse([]byte(withFields(func(*keyWithOptionalFields) {}))); err != nil {
		t.Fatalf("the row that changes nothing: %v", err)
	}
	oneLine := "-----BEGIN " + Label + "-----\n" + base64.StdEncoding.EncodeToString(block.Bytes) + "\n-----END " + Label + "-----\n"
	// Other programs format PEM differently, and their output must be accepted too.
	for _, input := range []string{oneLine, strings.ReplaceAll(good, "\n", "\r\n")} {
		if reparsed, err := Parse([]byte(input)); err != nil || !bytes.Equal(reparsed.Private, key.Private) {
			t.Errorf("%q: %v", input, err)
		}
	}
	tests := map[string]string{
		"nothing":                 "",
		"another label":           strings.ReplaceAll(good, "TSS2 PRIVATE", "PRIVATE"),
		"text before":             "key:\n" + good,
		"text behind":             good + "x",
		"two keys":                good + good,
		"a broken block before":   "-----BEGIN " + Label + "-----\n!\n-----END " + Label + "-----\n" + good,
		"header":                  strings.Replace(good, "-----\n", "-----\nA: b\n\n", 1),
		"large":                   good + "\n" + strings.Repeat("x", maxFileSize),
		"no DER":                  toPEM([]byte("x")),
		"empty":                   toPEM(nil),
		"cut":                     toPEM(block.Bytes[:len(block.Bytes)-1]),
		"trailing bytes":          toPEM(append(bytes.Clone(block.Bytes), 0)),
		"importable key":          withFields(func(f *keyWithOptionalFields) { f.Type = asn1.ObjectIdentifier{2, 23, 133, 10, 1, 4} }),
		"sealed data":             withFields(func(f *keyWithOptionalFields) { f.Type = asn1.ObjectIdentifier{2, 23, 133, 10, 1, 5} }),
		"password":                withFields(func(f *keyWithOptionalFields) { f.EmptyAuth = false }),
		"policy":                  withFields(func(f *keyWithOptionalFields) { f.Policy = []int{1} }),
		"secret":                  withFields(func(f *keyWithOptionalFields) { f.Secret = []byte{1} }),
		"description":             withFields(func(f *keyWithOptionalFields) { f.Description = "verifier" }),
		"negative parent":         withFields(func(f *keyWithOptionalFields) { f.Parent = -1 }),
		"parent of 33 bits":       withFields(func(f *keyWithOptionalFields) { f.Parent = 1 << 32 }),
		"public half unsized":     withFields(func(f *keyWithOptionalFields) { f.Public = key.Public }),
		"private half unsized":    withFields(func(f *keyWithOptionalFields) { f.Private = key.Private }),
		"trailing byte in a half": withFields(func(f *keyWithOptionalFields) { f.Private = append(encodeTPM2B(key.Private), 0) }),
		"empty private half":      withFields(func(f *keyWithOptionalFields) { f.Private = []byte{0, 0} }),
		"large private half":      withFields(func(f *keyWithOptionalFields) { f.Private = encodeTPM2B(make([]byte, maxPartSize+1)) }),
		"BER boolean":             toPEM(bytes.Replace(block.Bytes, []byte{1, 1, 0xff}, []byte{1, 1, 1}, 1)),
	}
	secret := base64.StdEncoding.EncodeToString(key.Private[3:60])
	for name, text := range tests {
		_, err := Parse([]byte(text))
		switch {
		case err == nil:
			t.Errorf("%s: accepted", name)
		case strings.Contains(err.Error(), secret) || strings.Contains(err.Error(), "a5a5") || len(err.Error()) > 100:
			t.Errorf("%s: the error shows the file: %v", name, err)
		}
	}
}

func TestIsDetectsKeyFiles(t *testing.T) {
	key, _ := newTestKey(t, nil)
	text := mustPEM(t, key)
	if !Is(text) || !Is(append([]byte("\n"), text...)) {
		t.Error("does not know its own file")
	}
	for _, input := range []string{"", "-----BEGIN PRIVATE KEY-----", "x" + string(text), "-----BEGIN " + Label} {
		if Is([]byte(input)) {
			t.Errorf("takes %q for one", input)
		}
	}
}

func TestPublicKey(t *testing.T) {
	for name, mutate := range map[string]func(*tpm2.TPMTPublic){
		"as omen makes them": nil,
		"scheme ECDSA": func(a *tpm2.TPMTPublic) {
			a.Parameters = eccParameters(tpm2.TPMECCNistP256, ecdsaScheme(tpm2.TPMAlgSHA256))
		},
		"with a policy":       func(a *tpm2.TPMTPublic) { a.AuthPolicy.Buffer = make([]byte, 32) },
		"counted by lock-out": func(a *tpm2.TPMTPublic) { a.ObjectAttributes.NoDA = false },
	} {
		key, public := newTestKey(t, mutate)
		if got, err := key.PublicKey(); err != nil || !got.Equal(public) {
			t.Errorf("%s: %v", name, err)
		}
	}
	for name, mutate := range map[string]func(*tpm2.TPMTPublic){
		"restricted":    func(a *tpm2.TPMTPublic) { a.ObjectAttributes.Restricted = true },
		"decrypts":      func(a *tpm2.TPMTPublic) { a.ObjectAttributes.Decrypt = true },
		"does not sign": func(a *tpm2.TPMTPublic) { a.ObjectAttributes.SignEncrypt = false },
		"ECDSA SHA-384": func(a *tpm2.TPMTPublic) {
			a.Parameters = eccParameters(tpm2.TPMECCNistP256, ecdsaScheme(tpm2.TPMAlgSHA384))
		},
		"P-384": func(a *tpm2.TPMTPublic) {
			a.Parameters = eccParameters(tpm2.TPMECCNistP384, tpm2.TPMTECCScheme{Scheme: tpm2.TPMAlgNull})
		},
		"point elsewhere": func(a *tpm2.TPMTPublic) {
			a.Unique = eccPoint(bytes.Repeat([]byte{7}, 32), bytes.Repeat([]byte{9}, 32))
		},
		"short point": func(a *tpm2.TPMTPublic) { a.Unique = eccPoint([]byte{1}, []byte{2}) },
		"no point":    func(a *tpm2.TPMTPublic) { a.Unique = eccPoint(nil, nil) },
	} {
		key, _ := newTestKey(t, mutate)
		if _, err := key.PublicKey(); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
	key, _ := newTestKey(t, nil)
	for cut := range key.Public {
		if _, err := (Key{Public: key.Public[:cut]}).PublicKey(); err == nil {
			t.Errorf("%d bytes of it: accepted", cut)
		}
	}
	if _, err := (Key{Public: append(key.Public, 0)}).PublicKey(); err == nil {
		t.Error("trailing byte: accepted")
	}
}

func eccPoint(x, y []byte) tpm2.TPMUPublicID {
	return tpm2.NewTPMUPublicID(tpm2.TPMAlgECC, &tpm2.TPMSECCPoint{X: tpm2.TPM2BECCParameter{Buffer: x}, Y: tpm2.TPM2BECCParameter{Buffer: y}})
}

// FuzzTSS2 checks that Parse never panics, and that every accepted key survives a round trip.
func FuzzTSS2(f *testing.F) {
	key, _ := newTestKey(f, nil)
	f.Add(mustPEM(f, key))
	block, _ := pem.Decode(mustPEM(f, key))
	f.Add(block.Bytes)
	f.Add([]byte("-----BEGIN " + Label + "-----\n\n-----END " + Label + "-----\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		for _, text := range [][]byte{text, pem.EncodeToMemory(&pem.Block{Type: Label, Bytes: text})} {
			key, err := Parse(text)
			if err != nil {
				continue
			}
			if reparsed, err := Parse(mustPEM(t, key)); err != nil || !reflect.DeepEqual(reparsed, key) {
				t.Errorf("written again it is another key: %v", err)
			}
			if public, err := key.PublicKey(); err == nil && public.Curve != elliptic.P256() {
				t.Error("a key on another curve")
			}
		}
	})
}
