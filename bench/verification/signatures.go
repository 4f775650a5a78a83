// SPDX-License-Identifier: Apache-2.0

package verification

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"math/big"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/bench/proof"
)

// newSignatureBaseline returns a function that only verifies the quote's two signatures: that of the AK, and
// that of loginKey. All parsing is done in advance. Its cost is the lower bound for verifying a renewal.
func newSignatureBaseline(p *proof.Proof, loginKey ed25519.PrivateKey) (func() error, error) {
	signature, err := tpm2.Unmarshal[tpm2.TPMTSignature](p.Login.Signature)
	if err != nil {
		return nil, err
	}
	ecdsaSig, err := signature.Signature.ECDSA()
	if err != nil {
		return nil, err
	}
	r, s := new(big.Int).SetBytes(ecdsaSig.SignatureR.Buffer), new(big.Int).SetBytes(ecdsaSig.SignatureS.Buffer)
	digest := sha256.Sum256(p.Login.Quote)
	key := p.Challenge.AK.Key()
	loginPublic := loginKey.Public().(ed25519.PublicKey)
	loginSignature := ed25519.Sign(loginKey, p.Login.Quote)
	return func() error {
		if !ed25519.Verify(loginPublic, p.Login.Quote, loginSignature) {
			return errors.New("the login key's signature does not verify")
		}
		if !ecdsa.Verify(key, digest[:], r, s) {
			return errors.New("the quote's signature does not verify")
		}
		return nil
	}, nil
}
