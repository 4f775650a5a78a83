// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"bytes"
	"encoding/binary"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

// Attestation holds the fields of a TPMS_ATTEST (TPM 2.0 Part 2, 10.12.12), so that an attack can
// change each of them.
type Attestation struct {
	Magic      uint32
	Type       uint16
	Signer     []byte
	ExtraData  []byte
	Clock      uint64
	Reset      uint32
	Restart    uint32
	Safe       byte
	Firmware   uint64
	Selections []PCRs // pcrSelect of a quote
	Digest     []byte // pcrDigest of a quote
	Attested   []byte // if not nil, raw bytes that replace Selections and Digest
	Trailing   []byte
}

// PCRs represents a TPMS_PCR_SELECTION.
type PCRs struct {
	Bank   uint16
	Bitmap []byte
}

// Bytes marshals the attestation in the TPM's wire format.
func (a Attestation) Bytes() []byte {
	be := binary.BigEndian
	b := be.AppendUint16(be.AppendUint32(nil, a.Magic), a.Type)
	b = appendTPM2B(appendTPM2B(b, a.Signer), a.ExtraData)
	b = be.AppendUint32(be.AppendUint32(be.AppendUint64(b, a.Clock), a.Reset), a.Restart)
	b = be.AppendUint64(append(b, a.Safe), a.Firmware)
	if a.Attested != nil {
		return append(append(b, a.Attested...), a.Trailing...)
	}
	b = be.AppendUint32(b, uint32(len(a.Selections)))
	for _, s := range a.Selections {
		b = append(append(be.AppendUint16(b, s.Bank), byte(len(s.Bitmap))), s.Bitmap...)
	}
	return append(appendTPM2B(b, a.Digest), a.Trailing...)
}

// newAttestation advances the TPM's clock and returns an attestation with the fields that all
// attestation types have in common.
func (t *TPM) newAttestation(kind tpm2.TPMST, extraData []byte) Attestation {
	t.Counters.Clock++
	a := Attestation{
		Magic: uint32(tpm2.TPMGeneratedValue), Type: uint16(kind),
		Signer: t.AK.QualifiedName(tpm2.TPMRHEndorsement), ExtraData: bytes.Clone(extraData),
		Clock: t.Counters.Clock, Reset: t.Counters.Reset, Restart: t.Counters.Restart,
		Safe: 1, Firmware: t.Counters.Firmware,
	}
	if t.Counters.Unsafe {
		a.Safe = 0
	}
	return a
}

// Quote returns the structure that TPM2_Quote would sign (TPM 2.0 Part 3, 18.4).
func (t *TPM) Quote(extraData []byte, s attest.Selection) Attestation {
	a := t.newAttestation(tpm2.TPMSTAttestQuote, extraData)
	bitmap := s.Bitmap()
	digest := t.Digest(s)
	a.Selections = []PCRs{{Bank: uint16(s.Algorithm()), Bitmap: bitmap[:]}}
	a.Digest = digest[:]
	return a
}

// Certify returns the structure that TPM2_Certify would sign (TPM 2.0 Part 3, 18.2). The certified
// object is a primary key of hierarchy with the given Name.
func (t *TPM) Certify(extraData, name []byte, hierarchy tpm2.TPMHandle) Attestation {
	a := t.newAttestation(tpm2.TPMSTAttestCertify, extraData)
	qualifiedName := sha256Name(append(binary.BigEndian.AppendUint32(nil, uint32(hierarchy)), name...))
	a.Attested = appendTPM2B(appendTPM2B(nil, name), qualifiedName)
	return a
}

// CertifyCreation returns the structure that TPM2_CertifyCreation would sign (TPM 2.0 Part 3,
// 18.3).
func (t *TPM) CertifyCreation(extraData, name, creationHash []byte) Attestation {
	a := t.newAttestation(tpm2.TPMSTAttestCreation, extraData)
	a.Attested = appendTPM2B(appendTPM2B(nil, name), creationHash)
	return a
}
