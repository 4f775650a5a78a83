// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"crypto"
	"crypto/x509"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

// Key is a key that a host claims to hold in its TPM.
type Key struct {
	SPKI []byte // DER SubjectPublicKeyInfo
	Name []byte // TPM Name to certify, which need not match SPKI
	Key  crypto.Signer
}

// NewKey generates a key from [attest.KeyTemplate]. If mutate is not nil, it is applied to the
// template first.
func NewKey(mutate func(*tpm2.TPMTPublic)) (*Key, error) {
	template := attest.KeyTemplate()
	if mutate != nil {
		mutate(&template)
	}
	ak, err := NewAKFromTemplate(template)
	if err != nil {
		return nil, err
	}
	spki, err := x509.MarshalPKIXPublicKey(ak.Key.Public())
	return &Key{SPKI: spki, Name: ak.Name(), Key: ak.Key}, err
}
