// SPDX-License-Identifier: Apache-2.0

package host

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/tpm"
)

// maxQuoteAttempts is how often PCRs may change between being read and being quoted.
const maxQuoteAttempts = 5

// quoteWithPCRs has the TPM quote PCR values that are sent along. Between reading
// and quoting a PCR can be extended: then both are done again.
func (p *Prover) quoteWithPCRs(ctx context.Context, ak tpm.Key, binding [sha256.Size]byte, selection attest.Selection, login *attest.LoginRequest) error {
	for range maxQuoteAttempts {
		values, digest, err := p.readPCRValues(ctx, selection)
		if err != nil {
			return err
		}
		if err := p.quote(ctx, ak, binding, selection, login); err != nil {
			return err
		}
		quoted, err := quotedPCRDigest(login.Quote)
		if err != nil {
			return err
		}
		if bytes.Equal(quoted, digest) {
			login.PCRs = values
			return nil
		}
	}
	return fmt.Errorf("quote what was read: %w", ErrPCRMoved)
}

// readPCRValues reads the selected PCRs in the selection's order, and computes what a
// quote says of these values: their SHA-256, in whatever bank they are, because
// the attestation key signs with SHA-256 (TPM 2.0 Part 3, 18.4).
func (p *Prover) readPCRValues(ctx context.Context, selection attest.Selection) (values [][]byte, digest []byte, err error) {
	byIndex, err := p.tpm.ReadPCRs(ctx, selection.Algorithm(), selection.PCRs)
	if err != nil {
		return nil, nil, err
	}
	hash := sha256.New()
	for _, pcr := range selection.PCRs {
		values = append(values, byIndex[pcr])
		hash.Write(byIndex[pcr])
	}
	return values, hash.Sum(nil), nil
}

// NoBankError says that a PCR bank is not active in the TPM.
type NoBankError = tpm.NoBankError

// Unmeasured is the *[NoBankError] that explains why a proof is over no PCR; nil where it is
// over some.
func Unmeasured(login *attest.LoginRequest, selection attest.Selection) error {
	digest, err := quotedPCRDigest(login.Quote)
	if emptyDigest := sha256.Sum256(nil); err != nil || !bytes.Equal(digest, emptyDigest[:]) {
		return err
	}
	return &NoBankError{Bank: selection.Bank}
}

// quotedPCRDigest is the digest in a quote that our own TPM made.
func quotedPCRDigest(quote []byte) ([]byte, error) {
	attested, err := tpm2.Unmarshal[tpm2.TPMSAttest](quote)
	if err != nil {
		return nil, fmt.Errorf("read quote: %w", err)
	}
	info, err := attested.Attested.Quote()
	if err != nil {
		return nil, fmt.Errorf("read quote: %w", err)
	}
	return info.PCRDigest.Buffer, nil
}
