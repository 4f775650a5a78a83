// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"context"
	"errors"
	"fmt"

	"github.com/google/go-tpm/tpm2"
)

// ErrPCRChanged means that the PCRs kept changing during an operation that needs stable values.
var ErrPCRChanged = errors.New("PCRs changed while they were being read")

// NoBankError means that a PCR bank is not active in the TPM.
type NoBankError struct{ Bank string }

// Error returns a message that includes the bank's name.
func (e *NoBankError) Error() string { return "the TPM does not have this PCR bank: " + e.Bank }

// ReadPCRs returns the values of the given PCRs (0 to 23) in one bank, keyed by index. It returns a
// *[NoBankError] if the bank is not active.
//
// TPM2_PCR_Read returns at most eight values and may return fewer, so several commands may be
// needed. ReadPCRs ignores the TPM's update counter, because that also counts IMA's extensions of
// PCR 10. A caller that needs a consistent snapshot must compare the values with a quote.
func (t *TPM) ReadPCRs(ctx context.Context, bank tpm2.TPMAlgID, pcrs []int) (map[int][]byte, error) {
	values := make(map[int][]byte, len(pcrs))
	for remaining := missingPCRs(pcrs, values); len(remaining) != 0; remaining = missingPCRs(pcrs, values) {
		response, err := tpm2.PCRRead{PCRSelectionIn: pcrSelection(bank, remaining)}.Execute(t.transport(ctx))
		if errors.Is(err, tpm2.TPMRCHash) { // the TPM does not support the bank's algorithm
			err = &NoBankError{BankName(bank)}
		}
		if err != nil {
			return nil, fmt.Errorf("read PCRs: %w", err)
		}
		if err := collectPCRValues(values, bank, response); err != nil {
			return nil, fmt.Errorf("read PCRs: %w", err)
		}
	}
	return values, nil
}

func missingPCRs(pcrs []int, values map[int][]byte) []uint {
	var wanted []uint
	for _, pcr := range pcrs {
		if values[pcr] == nil {
			wanted = append(wanted, uint(pcr))
		}
	}
	return wanted
}

func pcrSelection(bank tpm2.TPMAlgID, pcrs []uint) tpm2.TPMLPCRSelection {
	return tpm2.TPMLPCRSelection{PCRSelections: []tpm2.TPMSPCRSelection{{
		Hash: bank, PCRSelect: tpm2.PCClientCompatible.PCRs(pcrs...),
	}}}
}

// collectPCRValues copies the PCR values from one TPM2_PCR_Read response into the values map. It
// returns a *NoBankError for an empty response, so that the caller does not loop forever.
func collectPCRValues(values map[int][]byte, bank tpm2.TPMAlgID, response *tpm2.PCRReadResponse) error {
	hash, err := bank.Hash()
	if err != nil {
		return err
	}
	digests := response.PCRValues.Digests
	if len(digests) == 0 {
		return &NoBankError{BankName(bank)}
	}
	for _, selection := range response.PCRSelectionOut.PCRSelections {
		for _, pcr := range pcrsInBitmap(selection.PCRSelect) {
			if len(digests) == 0 || selection.Hash != bank || len(digests[0].Buffer) != hash.Size() {
				return errors.New("the response does not match the requested PCRs")
			}
			values[pcr] = digests[0].Buffer
			digests = digests[1:]
		}
	}
	if len(digests) != 0 {
		return errors.New("the response does not match the requested PCRs")
	}
	return nil
}

func pcrsInBitmap(bitmap []byte) []int {
	var pcrs []int
	for i := range 8 * len(bitmap) {
		if bitmap[i/8]&(1<<(i%8)) != 0 {
			pcrs = append(pcrs, i)
		}
	}
	return pcrs
}
