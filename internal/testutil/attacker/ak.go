// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/binary"
	"fmt"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

// AK is an attestation key. Its public area need not match its signing key, so that an attack can
// present one key and sign with another.
type AK struct {
	Public []byte // marshaled TPMT_PUBLIC; determines the key's Name
	Key    crypto.Signer
}

// NewAK generates an attestation key from [attest.AKTemplate].
func NewAK() (*AK, error) { return NewAKFromTemplate(attest.AKTemplate()) }

// NewAKFromTemplate generates an attestation key from an arbitrary template. It supports RSA-2048,
// and ECC on P-256, P-384 and P-521.
func NewAKFromTemplate(template tpm2.TPMTPublic) (*AK, error) {
	key, err := generateKeyForTemplate(template)
	if err != nil {
		return nil, err
	}
	if template.Unique, err = publicKeyToUniqueField(key.Public()); err != nil {
		return nil, err
	}
	return &AK{Public: tpm2.Marshal(&template), Key: key}, nil
}

func generateKeyForTemplate(template tpm2.TPMTPublic) (crypto.Signer, error) {
	if template.Type == tpm2.TPMAlgRSA {
		return rsa.GenerateKey(rand.Reader, 2048)
	}
	detail, err := template.Parameters.ECCDetail()
	if err != nil {
		return nil, fmt.Errorf("template is neither RSA nor ECC: %w", err)
	}
	switch detail.CurveID {
	case tpm2.TPMECCNistP256:
		return ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	case tpm2.TPMECCNistP384:
		return ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	default:
		return ecdsa.GenerateKey(elliptic.P521(), rand.Reader)
	}
}

func publicKeyToUniqueField(public crypto.PublicKey) (tpm2.TPMUPublicID, error) {
	switch k := public.(type) {
	case *rsa.PublicKey:
		return tpm2.NewTPMUPublicID(tpm2.TPMAlgRSA, &tpm2.TPM2BPublicKeyRSA{Buffer: k.N.Bytes()}), nil
	case *ecdsa.PublicKey:
		point, err := k.Bytes()
		if err != nil {
			return tpm2.TPMUPublicID{}, err
		}
		half := len(point) / 2
		return tpm2.NewTPMUPublicID(tpm2.TPMAlgECC, &tpm2.TPMSECCPoint{
			X: tpm2.TPM2BECCParameter{Buffer: point[1 : 1+half]},
			Y: tpm2.TPM2BECCParameter{Buffer: point[1+half:]},
		}), nil
	default:
		return tpm2.TPMUPublicID{}, fmt.Errorf("no TPM has a key of type %T", public)
	}
}

// Name returns the TPM Name of the key, nameAlg ‖ SHA-256(TPMT_PUBLIC) (TPM 2.0 Part 1, 16).
func (ak *AK) Name() []byte { return sha256Name(ak.Public) }

// QualifiedName returns the Qualified Name that the AK would have as a primary key of hierarchy.
func (ak *AK) QualifiedName(hierarchy tpm2.TPMHandle) []byte {
	return sha256Name(append(binary.BigEndian.AppendUint32(nil, uint32(hierarchy)), ak.Name()...))
}

func sha256Name(b []byte) []byte {
	h := sha256.Sum256(b)
	return append(binary.BigEndian.AppendUint16(nil, uint16(tpm2.TPMAlgSHA256)), h[:]...)
}

// Sign signs raw using SHA-256 and returns a marshaled TPMT_SIGNATURE (TPM 2.0 Part 2, 11.3.4).
func (ak *AK) Sign(raw []byte) ([]byte, error) { return ak.SignWithHash(raw, tpm2.TPMAlgSHA256) }

// SignWithHash is like [AK.Sign] but uses the given hash algorithm.
func (ak *AK) SignWithHash(raw []byte, hash tpm2.TPMAlgID) ([]byte, error) {
	h, err := hash.Hash()
	if err != nil {
		return nil, err
	}
	hasher := h.New()
	hasher.Write(raw)
	digest := hasher.Sum(nil)
	switch k := ak.Key.(type) {
	case *ecdsa.PrivateKey:
		r, s, err := ecdsa.Sign(rand.Reader, k, digest)
		if err != nil {
			return nil, fmt.Errorf("sign: %w", err)
		}
		size := (k.Curve.Params().BitSize + 7) / 8
		return marshalSignature(tpm2.TPMAlgECDSA, hash, r.FillBytes(make([]byte, size)), s.FillBytes(make([]byte, size))), nil
	default:
		sig, err := k.Sign(rand.Reader, digest, h)
		if err != nil {
			return nil, fmt.Errorf("sign: %w", err)
		}
		return marshalSignature(tpm2.TPMAlgRSASSA, hash, sig), nil
	}
}

func marshalSignature(scheme, hash tpm2.TPMAlgID, parts ...[]byte) []byte {
	b := binary.BigEndian.AppendUint16(nil, uint16(scheme))
	b = binary.BigEndian.AppendUint16(b, uint16(hash))
	for _, part := range parts {
		b = appendTPM2B(b, part)
	}
	return b
}

// appendTPM2B appends part to b, preceded by its 16-bit length.
func appendTPM2B(b, part []byte) []byte {
	return append(binary.BigEndian.AppendUint16(b, uint16(len(part))), part...)
}
