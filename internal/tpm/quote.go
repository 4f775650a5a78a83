// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"context"
	"fmt"

	"github.com/google/go-tpm/tpm2"
)

// Quote runs TPM2_Quote, which signs the selected PCRs and up to 66 bytes of qualifyingData with
// key (TPM 2.0 part 3, section 18.4). It returns the signed TPMS_ATTEST and the TPMT_SIGNATURE. It
// sends exactly one command, because the key's empty password needs no session.
func (t *TPM) Quote(ctx context.Context, key Key, qualifyingData []byte, selection tpm2.TPMLPCRSelection) (quote, signature []byte, err error) {
	response, err := tpm2.Quote{
		SignHandle:     key.authHandle(),
		QualifyingData: tpm2.TPM2BData{Buffer: qualifyingData},
		InScheme:       tpm2.TPMTSigScheme{Scheme: tpm2.TPMAlgNull},
		PCRSelect:      selection,
	}.Execute(t.transport(ctx))
	if err != nil {
		return nil, nil, fmt.Errorf("quote: %w", wrapSlotError(err))
	}
	if signature, err = marshalECDSA(response.Signature); err != nil {
		return nil, nil, fmt.Errorf("quote: %w", err)
	}
	return response.Quoted.Bytes(), signature, nil
}

// marshalECDSA serializes an ECDSA TPMT_SIGNATURE. It rejects other signature types, on which
// tpm2.Marshal can panic.
func marshalECDSA(signature tpm2.TPMTSignature) ([]byte, error) {
	if _, err := signature.Signature.ECDSA(); err != nil {
		return nil, fmt.Errorf("signature: %w", err)
	}
	return tpm2.Marshal(signature), nil
}
