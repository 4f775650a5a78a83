// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"bytes"
	"crypto"
	"crypto/aes"
	"crypto/cipher"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hmac"
	"crypto/rsa"
	"errors"
	"fmt"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

// errIntegrity corresponds to the response code TPM_RC_INTEGRITY of a real TPM.
var errIntegrity = errors.New("credential is not for this EK and this AK")

// credentialParams holds the algorithm parameters that an EK template specifies for credential
// protection.
type credentialParams struct {
	hash    crypto.Hash // the EK's nameAlg
	keyBits int         // AES-CFB key size
}

// Activate implements TPM2_ActivateCredential (TPM 2.0 Part 1, 24 "Credential Protection"). It
// returns the secret in c, which must have been encrypted for this TPM's EK and AK.
func (t *TPM) Activate(c *attest.Credential) ([]byte, error) {
	if c == nil {
		return nil, errors.New("no credential")
	}
	seed, params, err := t.recoverSeed(c.Secret)
	if err != nil {
		return nil, err
	}
	integrity, identity, ok := cutTPM2B(c.Blob)
	if !ok {
		return nil, errIntegrity
	}
	mac := hmac.New(params.hash.New, tpm2.KDFa(params.hash, seed, "INTEGRITY", nil, nil, params.hash.Size()*8))
	mac.Write(identity)
	mac.Write(t.AK.Name())
	if !hmac.Equal(mac.Sum(nil), integrity) {
		return nil, errIntegrity
	}
	block, err := aes.NewCipher(tpm2.KDFa(params.hash, seed, "STORAGE", t.AK.Name(), nil, params.keyBits))
	if err != nil {
		return nil, err
	}
	secret, rest, ok := cutTPM2B(decryptCFB(block, identity))
	if !ok || len(rest) != 0 {
		return nil, errIntegrity
	}
	return secret, nil
}

// recoverSeed uses the EK to recover the seed from a credential's encrypted secret (TPM 2.0 Part 1,
// annexes B.10.4 and C.6.3).
func (t *TPM) recoverSeed(wrapped []byte) ([]byte, credentialParams, error) {
	switch ek := t.EK.(type) {
	case *rsa.PrivateKey:
		params := credentialParams{crypto.SHA256, 128}
		seed, err := rsa.DecryptOAEP(params.hash.New(), nil, ek, wrapped, []byte("IDENTITY\x00"))
		if err != nil {
			return nil, params, errors.Join(errIntegrity, err)
		}
		return seed, params, nil
	case *ecdsa.PrivateKey:
		params := credentialParams{crypto.SHA256, 128}
		if ek.Curve == elliptic.P384() {
			params = credentialParams{crypto.SHA384, 256}
		}
		seed, err := ecdhSeed(ek, wrapped, params.hash)
		return seed, params, err
	default:
		return nil, credentialParams{}, fmt.Errorf("no TPM has an EK of type %T", ek)
	}
}

func ecdhSeed(key *ecdsa.PrivateKey, wrapped []byte, hash crypto.Hash) ([]byte, error) {
	x, rest, okX := cutTPM2B(wrapped)
	y, rest, okY := cutTPM2B(rest)
	size := (key.Curve.Params().BitSize + 7) / 8
	if !okX || !okY || len(rest) != 0 || len(x) > size || len(y) > size {
		return nil, errIntegrity
	}
	private, err := key.ECDH()
	if err != nil {
		return nil, err
	}
	point := append(append([]byte{4}, leftPad(x, size)...), leftPad(y, size)...)
	ephemeral, err := private.Curve().NewPublicKey(point)
	if err != nil {
		return nil, errors.Join(errIntegrity, err)
	}
	z, err := private.ECDH(ephemeral)
	if err != nil {
		return nil, err
	}
	ekPoint := private.PublicKey().Bytes()
	return tpm2.KDFe(hash, z, "IDENTITY", leftPad(x, size), ekPoint[1:1+size], hash.Size()*8), nil
}

func leftPad(b []byte, size int) []byte {
	return append(bytes.Repeat([]byte{0}, size-len(b)), b...)
}

// cutTPM2B returns the contents of the TPM2B at the start of b, and the remaining bytes.
func cutTPM2B(b []byte) (part, rest []byte, ok bool) {
	if len(b) < 2 {
		return nil, nil, false
	}
	n := int(b[0])<<8 | int(b[1])
	b = b[2:]
	if n > len(b) {
		return nil, nil, false
	}
	return b[:n], b[n:], true
}

// decryptCFB decrypts its input in full-block CFB mode with a zero IV, as the TPM specification
// requires.
func decryptCFB(block cipher.Block, in []byte) []byte {
	out := make([]byte, len(in))
	feedback := make([]byte, block.BlockSize())
	pad := make([]byte, block.BlockSize())
	for i := range in {
		n := i % len(pad)
		if n == 0 {
			block.Encrypt(pad, feedback)
		}
		out[i] = in[i] ^ pad[n]
		feedback[n] = in[i]
	}
	return out
}
