// SPDX-License-Identifier: Apache-2.0

package agent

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
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

// registeredKeys returns a public area of each kind of endorsement key, by its TPM ID.
func registeredKeys(tb testing.TB) map[attest.TPMID][]byte {
	tb.Helper()
	keys := []crypto.PublicKey{&rsa.PublicKey{N: new(big.Int).SetBytes(slices.Repeat([]byte{0xc1}, 256)), E: 65537}}
	for _, curve := range []elliptic.Curve{elliptic.P256(), elliptic.P384()} {
		key, err := ecdsa.GenerateKey(curve, rand.Reader)
		if err != nil {
			tb.Fatal(err)
		}
		keys = append(keys, key.Public())
	}
	areas := map[attest.TPMID][]byte{}
	for _, key := range keys {
		public, err := attest.EKPublic(key)
		id, failed := attest.NewTPMID(key)
		if err != nil || failed != nil {
			tb.Fatal(err, failed)
		}
		areas[id] = tpm2.Marshal(tpm2.New2B(*public))
	}
	return areas
}

// TestTPMOfARegistration: the registrar makes its challenge to the key that it parses. Another
// host's key behind that one must not count.
func TestTPMOfARegistration(t *testing.T) {
	areas, encode := registeredKeys(t), base64.StdEncoding.EncodeToString
	for want, area := range areas {
		if id, err := idOfPublic(encode(area)); id != want {
			t.Errorf("%s, not %s: %v", id, want, err)
		}
		bent := slices.Clone(area)
		bent[9] ^= 2 // fixedTPM
		others := []string{"", "no base64", encode(area[1:]), encode(area[:len(area)-1]), encode(bent)}
		for _, own := range areas {
			others = append(others, encode(slices.Concat(own, area)))
		}
		for _, text := range others {
			if id, err := idOfPublic(text); !errors.Is(err, ErrNoTPM) {
				t.Errorf("%s is %s: %v", text, id, err)
			}
		}
	}
}

func FuzzTPMOfARegistration(f *testing.F) {
	for _, area := range registeredKeys(f) {
		f.Add(area)
	}
	f.Fuzz(func(t *testing.T, area []byte) {
		if id, err := idOfPublic(base64.StdEncoding.EncodeToString(area)); (err == nil) != (id.Check() == nil) {
			t.Errorf("%q, %v", id, err)
		}
	})
}
