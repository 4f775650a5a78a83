// SPDX-License-Identifier: Apache-2.0

package attest

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/sha256"
	"encoding/binary"

	"github.com/google/go-tpm/tpm2"
)

// AKHandle is the persistent handle at which a host stores its AK, if the owner hierarchy allows
// that. It is in the range 0x81010000–0x810100FF of the TCG Registry of Reserved TPM 2.0 Handles.
const AKHandle tpm2.TPMHandle = 0x81010020

// AKTemplate returns the template of the attestation key (AK), a restricted ECDSA P-256 signing
// key.
//
// The host creates the AK as a primary key of the endorsement hierarchy. A TPM therefore always
// derives the same key, and does not obfuscate the reset counters in its quotes.
//
// The authPolicy only serves to make the AK's Name differ from that of any key created from another
// program's template. It is the hash of a fixed phrase, so no policy session can satisfy it.
// Commands authorize the key with its empty authValue instead.
func AKTemplate() tpm2.TPMTPublic {
	policy := sha256.Sum256([]byte("omen attestation key 1"))
	return tpm2.TPMTPublic{
		Type:    tpm2.TPMAlgECC,
		NameAlg: tpm2.TPMAlgSHA256,
		ObjectAttributes: tpm2.TPMAObject{
			FixedTPM: true, FixedParent: true, SensitiveDataOrigin: true,
			UserWithAuth: true, NoDA: true, Restricted: true, SignEncrypt: true,
		},
		AuthPolicy: tpm2.TPM2BDigest{Buffer: policy[:]},
		Parameters: tpm2.NewTPMUPublicParms(tpm2.TPMAlgECC, &tpm2.TPMSECCParms{
			Symmetric: tpm2.TPMTSymDefObject{Algorithm: tpm2.TPMAlgNull},
			Scheme: tpm2.TPMTECCScheme{
				Scheme: tpm2.TPMAlgECDSA,
				Details: tpm2.NewTPMUAsymScheme(tpm2.TPMAlgECDSA,
					&tpm2.TPMSSigSchemeECDSA{HashAlg: tpm2.TPMAlgSHA256}),
			},
			CurveID: tpm2.TPMECCNistP256,
			KDF:     tpm2.TPMTKDFScheme{Scheme: tpm2.TPMAlgNull},
		}),
		Unique: tpm2.NewTPMUPublicID(tpm2.TPMAlgECC, &tpm2.TPMSECCPoint{
			X: tpm2.TPM2BECCParameter{Buffer: make([]byte, 32)},
			Y: tpm2.TPM2BECCParameter{Buffer: make([]byte, 32)},
		}),
	}
}

// AK is the public part of an attestation key created from [AKTemplate]. Only the public point
// differs between TPMs.
type AK struct {
	x, y [32]byte
	pub  *ecdsa.PublicKey
}

// ParseAK parses a TPMT_PUBLIC and returns the AK. It checks, in order, that:
//
//   - the input is as long as the template's public area
//   - the input equals [AKTemplate] with the input's point filled in, which rules out other key
//     types, other attributes and trailing bytes
//   - the point is on P-256
//
// Every error is a *Refusal with the rule "ak-shape".
func ParseAK(public []byte) (*AK, error) {
	if len(public) != len(akPrefix)+2*34 {
		return nil, Refuse(RuleAKShape, "attestation key's public area has %d bytes", len(public))
	}
	ak := new(AK)
	copy(ak.x[:], public[len(akPrefix)+2:])
	copy(ak.y[:], public[len(akPrefix)+36:])
	if !bytes.Equal(ak.Public(), public) {
		return nil, Refuse(RuleAKShape, "attestation key does not match the required template")
	}
	return ak, ak.setPoint()
}

// AKFromPoint returns the AK with the given public point. It is meant for points that Omen itself
// has stored.
func AKFromPoint(x, y [32]byte) (*AK, error) {
	ak := &AK{x: x, y: y}
	return ak, ak.setPoint()
}

func (ak *AK) setPoint() (err error) {
	point := append(append([]byte{4}, ak.x[:]...), ak.y[:]...)
	if ak.pub, err = ecdsa.ParseUncompressedPublicKey(elliptic.P256(), point); err != nil {
		return Refuse(RuleAKShape, "attestation key is not a point on P-256")
	}
	return nil
}

// akPrefix is the marshaled TPMT_PUBLIC of [AKTemplate] without the trailing point.
var akPrefix = func() []byte {
	t := AKTemplate()
	b := tpm2.Marshal(&t) // safe, because the template is a constant
	return b[:len(b)-2*34]
}()

// Public returns the marshaled TPMT_PUBLIC of the key (TPM 2.0 Part 2, 12.2.4).
func (ak *AK) Public() []byte {
	return appendPoint(akPrefix, ak.x, ak.y)
}

// appendPoint returns a copy of prefix followed by the TPMS_ECC_POINT (x, y), which completes a
// TPMT_PUBLIC.
func appendPoint(prefix []byte, x, y [32]byte) []byte {
	b := append(make([]byte, 0, len(prefix)+2*34), prefix...)
	for _, c := range [][32]byte{x, y} {
		b = append(binary.BigEndian.AppendUint16(b, 32), c[:]...)
	}
	return b
}

// Point returns the coordinates of the public point.
func (ak *AK) Point() (x, y [32]byte) { return ak.x, ak.y }

// Key returns the public key that verifies the AK's signatures.
func (ak *AK) Key() *ecdsa.PublicKey { return ak.pub }

// Name returns the TPM Name of the key, nameAlg ‖ SHA-256(TPMT_PUBLIC) (TPM 2.0 Part 1, 16
// "Names").
func (ak *AK) Name() []byte { return sha256Name(ak.Public()) }

// QualifiedName returns the AK's Qualified Name as a primary key of the endorsement hierarchy.
// Quotes that the AK signs contain this value in TPMS_ATTEST.qualifiedSigner.
func (ak *AK) QualifiedName() []byte {
	parent := binary.BigEndian.AppendUint32(nil, uint32(tpm2.TPMRHEndorsement))
	return sha256Name(append(parent, ak.Name()...))
}

func sha256Name(b []byte) []byte {
	h := sha256.Sum256(b)
	return append(binary.BigEndian.AppendUint16(nil, uint16(tpm2.TPMAlgSHA256)), h[:]...)
}
