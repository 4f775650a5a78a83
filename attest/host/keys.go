// SPDX-License-Identifier: Apache-2.0

package host

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"fmt"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/tpm"
)

// An ekType describes a type of EK and where a TPM stores it: the NV index of its certificate, and
// its persistent handle. See TCG EK Credential Profile 2.5, section 2.2.1.4, the TCG PC Client
// Platform TPM Profile, and the TCG Registry of Reserved TPM 2.0 Handles.
type ekType struct {
	name    string
	nvIndex tpm2.TPMHandle
	handle  tpm2.TPMHandle
	// policyBranches are the TPM2_PolicyOR digests of the EK's policy, or nil if the policy has no
	// TPM2_PolicyOR.
	policyBranches [][]byte
	// template returns the template for TPM2_CreatePrimary (TCG EK Credential Profile 2.5, annex
	// B).
	template func() tpm2.TPMTPublic
}

// ekTypes lists the supported EK types, in the order in which "auto" searches for a certificate.
var ekTypes = []ekType{
	{name: "rsa2048", nvIndex: 0x1c00002, handle: 0x81010001, template: func() tpm2.TPMTPublic { return tpm2.RSAEKTemplate }},
	{name: "p256", nvIndex: 0x1c0000a, handle: 0x8101000a, template: func() tpm2.TPMTPublic { return tpm2.ECCEKTemplate }},
	{name: "p384", nvIndex: 0x1c00016, handle: 0x81010016, template: p384EKTemplate,
		policyBranches: [][]byte{attest.EKPolicyA384, attest.EKPolicyC384}},
}

// p384EKTemplate returns EK template H-3. It takes the public area that [attest.EKPublic] builds for
// an arbitrary P-384 key, and clears the point.
func p384EKTemplate() tpm2.TPMTPublic {
	scalar := make([]byte, 48)
	scalar[47] = 1
	var public *tpm2.TPMTPublic
	key, err := ecdsa.ParseRawPrivateKey(elliptic.P384(), scalar) // the private key is 1; any valid key would do
	if err == nil {
		public, err = attest.EKPublic(key.Public())
	}
	if err != nil {
		panic(err) // unreachable: the generator is on the curve
	}
	public.Unique = tpm2.NewTPMUPublicID(tpm2.TPMAlgECC, &tpm2.TPMSECCPoint{})
	return *public
}

func ekTypeByName(name string) *ekType {
	for i := range ekTypes {
		if ekTypes[i].name == name {
			return &ekTypes[i]
		}
	}
	return nil
}

func ekTypeOf(key crypto.PublicKey) *ekType {
	switch k := key.(type) {
	case *rsa.PublicKey:
		return ekTypeByName("rsa2048")
	case *ecdsa.PublicKey:
		switch k.Curve {
		case elliptic.P256():
			return ekTypeByName("p256")
		case elliptic.P384():
			return ekTypeByName("p384")
		}
	}
	return nil
}

// identityKeys are the EK and AK with which this host logs in.
type identityKeys struct {
	ek       *endorsementKey
	ak       *attest.AK
	akHandle tpm2.TPMHandle // the AK's persistent handle, or 0 if it is transient
}

// equal reports whether k and other have the same EK, EK certificate and AK. It ignores the AK's
// handle.
func (k *identityKeys) equal(other *identityKeys) bool {
	return k.ek.id == other.ek.id && bytes.Equal(k.ek.certificate, other.ek.certificate) &&
		bytes.Equal(k.ak.Public(), other.ak.Public())
}

// akPrimary returns the parameters for finding or creating the AK in the TPM.
func akPrimary() tpm.Primary {
	return tpm.Primary{Template: attest.AKTemplate(), Handle: attest.AKHandle, Validate: func(public []byte) error {
		_, err := attest.ParseAK(public)
		return err
	}}
}

// ensureAK finds or creates the AK. Unless LookOnly is set, it tries to make the AK persistent,
// which requires owner authorization and a free handle. The returned handle is 0 if the AK is not
// persistent.
func (p *Prover) ensureAK(ctx context.Context) (ak *attest.AK, handle tpm2.TPMHandle, err error) {
	err = p.tpm.WithPrimary(ctx, akPrimary(), func(key tpm.Key) (err error) {
		if ak, err = attest.ParseAK(key.Public()); err != nil {
			return err
		}
		persistent := key.Persistent()
		if !persistent && !p.config.LookOnly {
			persistErr := p.tpm.Persist(ctx, key, attest.AKHandle)
			persistent = persistErr == nil
		}
		if persistent {
			handle = attest.AKHandle
		}
		return ctx.Err()
	})
	if err != nil {
		return nil, 0, fmt.Errorf("find attestation key: %w", err)
	}
	return ak, handle, nil
}

// withAK calls fn with the AK. It uses a persistent AK without checking it first, which saves a TPM
// command. If the TPM record is wrong, the AK's signature will fail to verify.
func (p *Prover) withAK(ctx context.Context, fn func(tpm.Key) error) error {
	if p.keys.akHandle != 0 {
		key, err := tpm.KnownKey(p.keys.akHandle, p.keys.ak.Public())
		if err != nil {
			return err
		}
		return fn(key)
	}
	primary := akPrimary()
	primary.Handle = 0
	return p.tpm.WithPrimary(ctx, primary, fn)
}
