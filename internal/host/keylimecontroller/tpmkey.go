// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"encoding/base64"
	"errors"
	"math/big"
	"slices"
	"strings"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

// tpmIDOf returns the TPM ID for an EK's TPM2B_PUBLIC, or "" if it is not a standard RSA-2048,
// P-256 or P-384 EK.
//
// Instead of parsing the structure, it tries each supported key type. It reads such a key from the
// end of area, builds the standard public area for that key, and compares the result with area.
func tpmIDOf(area []byte) attest.TPMID {
	for _, key := range trailingKeyCandidates(area) {
		public, err := attest.EKPublic(key)
		if err != nil || !bytes.Equal(tpm2.Marshal(tpm2.New2B(*public)), area) {
			continue
		}
		if id, err := attest.NewTPMID(key); err == nil {
			return id
		}
	}
	return ""
}

// trailingKeyCandidates interprets the end of a public area as each supported key type: an RSA
// modulus, or length-prefixed X and Y coordinates.
func trailingKeyCandidates(area []byte) (keys []crypto.PublicKey) {
	if start := len(area) - 256; start >= 0 {
		keys = append(keys, &rsa.PublicKey{N: new(big.Int).SetBytes(area[start:]), E: 65537})
	}
	for size, curve := range map[int]elliptic.Curve{32: elliptic.P256(), 48: elliptic.P384()} {
		if x := len(area) - 2*size - 2; x >= 0 {
			point := slices.Concat([]byte{4}, area[x:x+size], area[x+size+2:])
			if key, err := ecdsa.ParseUncompressedPublicKey(curve, point); err == nil {
				keys = append(keys, key)
			}
		}
	}
	return keys
}

var (
	errQuoteFormat    = errors.New("the agent's quote is malformed")
	errQuoteSignature = errors.New("the agent's quote is not signed by the attestation key in the registrar")
)

// verifyQuote checks that a quote in Keylime's format contains nonce and is signed by ak, a
// TPM2B_PUBLIC. The format is "r" followed by three colon-separated base64 fields: TPMS_ATTEST,
// TPMT_SIGNATURE and the PCR values.
func verifyQuote(quote, nonce string, ak []byte) (*tpm2.TPMSAttest, error) {
	fields := strings.Split(strings.TrimPrefix(quote, "r"), ":")
	if len(fields) != 3 {
		return nil, errQuoteFormat
	}
	message, err := base64.StdEncoding.DecodeString(fields[0])
	if err != nil {
		return nil, errQuoteFormat
	}
	signatureBytes, err := base64.StdEncoding.DecodeString(fields[1])
	if err != nil {
		return nil, errQuoteFormat
	}
	return verifySignedQuote(message, signatureBytes, ak, nonce)
}

// verifySignedQuote is like verifyQuote, for a separate TPMS_ATTEST and TPMT_SIGNATURE. The quote may
// contain any of nonces.
func verifySignedQuote(message, signatureBytes, ak []byte, nonces ...string) (*tpm2.TPMSAttest, error) {
	signature, err := tpm2.Unmarshal[tpm2.TPMTSignature](signatureBytes)
	if err != nil {
		return nil, errQuoteFormat
	}
	key, err := parsePublicArea(ak)
	if err != nil {
		return nil, err
	}
	if !verifySignature(key, message, signature) {
		return nil, errQuoteSignature
	}
	attested, err := tpm2.Unmarshal[tpm2.TPMSAttest](message)
	if err != nil || attested.Type != tpm2.TPMSTAttestQuote || !slices.Contains(nonces, string(attested.ExtraData.Buffer)) {
		return nil, errors.New("the agent's quote does not answer the nonce")
	}
	// An AK also signs data from outside the TPM, unless the data starts with this value.
	if attested.Magic != tpm2.TPMGeneratedValue {
		return nil, errQuoteFormat
	}
	return attested, nil
}

func parsePublicArea(area []byte) (crypto.PublicKey, error) {
	errMalformed := errors.New("the attestation key in the registrar is malformed")
	const lengthPrefix = 2
	if len(area) < lengthPrefix {
		return nil, errMalformed
	}
	public, err := tpm2.Unmarshal[tpm2.TPMTPublic](area[lengthPrefix:])
	if err != nil {
		return nil, errMalformed
	}
	key, err := tpm2.Pub(*public)
	if err != nil {
		return nil, errMalformed
	}
	return key, nil
}

// verifySignature reports whether signature is a valid RSASSA, RSA-PSS or ECDSA signature of
// message by key.
func verifySignature(key crypto.PublicKey, message []byte, signature *tpm2.TPMTSignature) bool {
	switch key := key.(type) {
	case *rsa.PublicKey:
		if s, err := signature.Signature.RSASSA(); err == nil {
			hash, digest := digestOf(s.Hash, message)
			return digest != nil && rsa.VerifyPKCS1v15(key, hash, digest, s.Sig.Buffer) == nil
		}
		if s, err := signature.Signature.RSAPSS(); err == nil {
			hash, digest := digestOf(s.Hash, message)
			return digest != nil && rsa.VerifyPSS(key, hash, digest, s.Sig.Buffer, nil) == nil
		}
	case *ecdsa.PublicKey:
		if s, err := signature.Signature.ECDSA(); err == nil {
			_, digest := digestOf(s.Hash, message)
			return digest != nil && ecdsa.Verify(key, digest, new(big.Int).SetBytes(s.SignatureR.Buffer), new(big.Int).SetBytes(s.SignatureS.Buffer))
		}
	}
	return false
}

// digestOf hashes message with a TPM hash algorithm. The digest is nil if the algorithm is
// unsupported.
func digestOf(algorithm tpm2.TPMIAlgHash, message []byte) (crypto.Hash, []byte) {
	hash, err := algorithm.Hash()
	if err != nil || !hash.Available() {
		return 0, nil
	}
	hasher := hash.New()
	hasher.Write(message)
	return hash, hasher.Sum(nil)
}
