// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/sha256"
	"math/big"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

// Quote holds the fields of a TPMS_ATTEST of type TPM_ST_ATTEST_QUOTE (TPM 2.0 Part 2, 10.12.12).
// The AK has signed all fields, but only those named in the documentation of [CheckQuote] have been
// validated.
type Quote struct {
	ExtraData    []byte
	PCRDigest    [sha256.Size]byte // digest of the selected PCRs, using the hash of the AK's scheme
	Clock        uint64            // in milliseconds; advisory
	ResetCount   uint32
	RestartCount uint32
	Safe         bool
	Firmware     uint64 // vendor-specific firmware version
	// Unmeasured is set by [Login] if the quote covers no PCR. See [Challenge.TakesUnmeasured].
	Unmeasured bool

	selections []pcrSelection
}

// pcrSelection is an unvalidated TPMS_PCR_SELECTION from a quote.
type pcrSelection struct {
	bank   tpm2.TPMAlgID
	bitmap []byte
}

// CheckQuote verifies a quote independently of any challenge. It checks the following, in order,
// and returns a *[attest.Refusal] with the rule in parentheses:
//
//   - The quote and the signature are within their size limits (size).
//   - signature is an ECDSA signature by ak over raw. The scheme and hash must be those of
//     [attest.AKTemplate], so the message cannot choose them (signature).
//   - raw is a TPM-generated quote without missing or trailing bytes (quote-type).
//   - The quote's signer is ak as a primary key of the endorsement hierarchy (ak-hierarchy).
func CheckQuote(raw, signature []byte, ak *attest.AK) (*Quote, error) {
	if len(raw) > attest.MaxQuote || len(signature) > attest.MaxSignature {
		return nil, attest.Refuse(attest.RuleSize, "quote has %d bytes, signature has %d", len(raw), len(signature))
	}
	if err := checkSignature(raw, signature, ak); err != nil {
		return nil, err
	}
	q, signer, ok := parseQuote(raw)
	if !ok {
		return nil, attest.Refuse(attest.RuleQuoteType, "quote was not made by a TPM")
	}
	if !bytes.Equal(signer, ak.QualifiedName()) {
		return nil, attest.Refuse(attest.RuleAKHierarchy, "attestation key is not in the endorsement hierarchy")
	}
	return q, nil
}

// coversExactly reports whether the quote's PCR selection is exactly want.
func (q *Quote) coversExactly(want attest.Selection) bool {
	bitmap := want.Bitmap()
	return len(q.selections) == 1 &&
		q.selections[0].bank == want.Algorithm() &&
		bytes.Equal(q.selections[0].bitmap, bitmap[:])
}

// coversNothing reports whether the quote covers no PCR. There are two legitimate cases:
//
//   - The bank of want is not active. The TPM then returns the selection with all bits cleared (TPM
//     2.0 Part 4, "FilterPcr").
//   - The TPM does not implement the bank's algorithm. The host then quotes an empty selection
//     list.
//
// In both cases, pcrDigest must be the hash of empty input.
func (q *Quote) coversNothing(want attest.Selection) bool {
	for _, s := range q.selections {
		if len(q.selections) > 1 || s.bank != want.Algorithm() || !bytes.Equal(s.bitmap, make([]byte, 3)) {
			return false
		}
	}
	return q.PCRDigest == sha256.Sum256(nil)
}

// checkSignature checks that signature is a well-formed ECDSA signature with SHA-256, and then
// verifies it over raw with the key ak.
func checkSignature(raw, signature []byte, ak *attest.AK) error {
	r, s, ok := parseSignature(signature)
	if !ok {
		return attest.Refuse(attest.RuleSignature, "signature is not ECDSA with SHA-256")
	}
	digest := sha256.Sum256(raw)
	if !ecdsa.Verify(ak.Key(), digest[:], r, s) {
		return attest.Refuse(attest.RuleSignature, "quote is not signed by the attestation key")
	}
	return nil
}

// parseSignature parses a TPMT_SIGNATURE, which must use TPM_ALG_ECDSA with SHA-256 (TPM 2.0 Part
// 2, 11.3.4).
func parseSignature(b []byte) (r, s *big.Int, ok bool) {
	p := parser{rest: b}
	isECDSA := p.uint16() == uint16(tpm2.TPMAlgECDSA)
	isSHA256 := p.uint16() == uint16(tpm2.TPMAlgSHA256)
	rBytes := p.tpm2b(32)
	sBytes := p.tpm2b(32)
	ok = p.done() && isECDSA && isSHA256 && len(rBytes) > 0 && len(sBytes) > 0
	return new(big.Int).SetBytes(rBytes), new(big.Int).SetBytes(sBytes), ok
}

// parseQuote parses a TPMS_ATTEST that contains a TPMS_QUOTE_INFO (TPM 2.0 Part 2, 10.12.12 and
// 10.12.4). It returns the quote and the Qualified Name of its signer.
func parseQuote(raw []byte) (q *Quote, signer []byte, ok bool) {
	p := parser{rest: raw}
	tpmGenerated := p.uint32() == uint32(tpm2.TPMGeneratedValue)
	isQuote := p.uint16() == uint16(tpm2.TPMSTAttestQuote)
	signer = p.tpm2b(2 + 64)
	q = &Quote{ExtraData: p.tpm2b(2 + 64), Clock: p.uint64(), ResetCount: p.uint32(), RestartCount: p.uint32()}
	q.Safe = p.yesNo()
	q.Firmware = p.uint64()
	q.selections = p.selections()
	digest := p.tpm2b(sha256.Size)
	copy(q.PCRDigest[:], digest)
	return q, signer, p.done() && tpmGenerated && isQuote && len(digest) == sha256.Size
}
