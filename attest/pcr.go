// SPDX-License-Identifier: Apache-2.0

package attest

import (
	"crypto"
	_ "crypto/sha256" // registers crypto.SHA256
	_ "crypto/sha512" // registers crypto.SHA384

	"github.com/google/go-tpm/tpm2"
)

// MaxPCR is the highest PCR index of a PC Client TPM.
const MaxPCR = 23

// Selection is a set of PCRs in one bank. A quote must match it exactly: the server rejects a quote
// over more, fewer or different PCRs.
type Selection struct {
	Bank string `json:"bank"` // "sha256" or "sha384"
	PCRs []int  `json:"pcrs"` // indices from 0 to 23, in ascending order
}

// Check returns an error unless the bank is supported and PCRs is a non-empty, strictly ascending
// list of valid indices.
func (s Selection) Check() error {
	if _, ok := bankAlgorithms[s.Bank]; !ok {
		return Refuse(RulePCRSelection, "bank must be sha256 or sha384")
	}
	if len(s.PCRs) == 0 || len(s.PCRs) > MaxPCR+1 {
		return Refuse(RulePCRSelection, "invalid number of PCRs: %d", len(s.PCRs))
	}
	previousPCR := -1
	for _, p := range s.PCRs {
		if p <= previousPCR || p > MaxPCR {
			return Refuse(RulePCRSelection, "PCRs must be in ascending order within 0–%d", MaxPCR)
		}
		previousPCR = p
	}
	return nil
}

var bankAlgorithms = map[string]tpm2.TPMAlgID{"sha256": tpm2.TPMAlgSHA256, "sha384": tpm2.TPMAlgSHA384}

// Algorithm returns the TPM_ALG_ID of the bank.
func (s Selection) Algorithm() tpm2.TPMAlgID { return bankAlgorithms[s.Bank] }

// Hash returns the hash function of the bank.
func (s Selection) Hash() crypto.Hash {
	if s.Bank == "sha384" {
		return crypto.SHA384
	}
	return crypto.SHA256
}

// Bitmap returns the pcrSelect field of a TPMS_PCR_SELECTION (TPM 2.0 Part 2, 10.6.2). PCR 0 is bit
// 0 of the first of its three bytes.
func (s Selection) Bitmap() [3]byte {
	var b [3]byte
	for _, p := range s.PCRs {
		b[p/8] |= 1 << (p % 8)
	}
	return b
}

// TPM returns the selection as a TPML_PCR_SELECTION, for use in TPM commands.
func (s Selection) TPM() tpm2.TPMLPCRSelection {
	b := s.Bitmap()
	return tpm2.TPMLPCRSelection{PCRSelections: []tpm2.TPMSPCRSelection{
		{Hash: s.Algorithm(), PCRSelect: b[:]},
	}}
}
