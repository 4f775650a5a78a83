// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/google/go-tpm/tpm2"
)

// Condition describes the TPM state, other than keys, that can make commands fail. The values are
// reported by the TPM and are not authenticated.
type Condition struct {
	FailedTries uint32        // dictionary-attack failures (TPM_PT_LOCKOUT_COUNTER)
	MaxTries    uint32        // failures that cause a lockout (TPM_PT_MAX_AUTH_FAIL)
	Recovery    time.Duration // time until one failure expires (TPM_PT_LOCKOUT_INTERVAL)
	LockedOut   bool

	FreeObjects, FreeSessions, FreePersistent uint32 // free slots, as estimated by the TPM

	OwnerAuth, EndorsementAuth bool     // whether the hierarchy has a password
	Banks                      []string // active PCR banks, such as "sha1" and "sha256"
}

// Bits of TPMA_PERMANENT (TPM 2.0 part 2, section 8.6).
const (
	ownerAuthSet       = 1 << 0
	endorsementAuthSet = 1 << 1
	inLockout          = 1 << 9
)

// Condition reads the TPM's variable properties (TPM 2.0 part 2, section 6.13) and its active PCR
// banks.
func (t *TPM) Condition(ctx context.Context) (*Condition, error) {
	first, last := tpm2.TPMPTPermanent, tpm2.TPMPTLockoutRecovery
	values, err := t.readProperties(ctx, first, uint32(last-first)+1)
	if err != nil {
		return nil, err
	}
	banks, err := t.activeBanks(ctx)
	if err != nil {
		return nil, err
	}
	permanent := values[tpm2.TPMPTPermanent]
	return &Condition{
		FailedTries: values[tpm2.TPMPTLockoutCounter], MaxTries: values[tpm2.TPMPTMaxAuthFail],
		Recovery:    time.Duration(values[tpm2.TPMPTLockoutInterval]) * time.Second,
		LockedOut:   permanent&inLockout != 0,
		FreeObjects: values[tpm2.TPMPTHRTransientAvail], FreeSessions: values[tpm2.TPMPTHRLoadedAvail],
		FreePersistent: values[tpm2.TPMPTHRPersistentAvail],
		OwnerAuth:      permanent&ownerAuthSet != 0, EndorsementAuth: permanent&endorsementAuthSet != 0,
		Banks: banks,
	}, nil
}

// readProperties reads up to count TPM properties with TPM2_GetCapability, starting at first. A TPM
// may omit properties that it does not support.
func (t *TPM) readProperties(ctx context.Context, first tpm2.TPMPT, count uint32) (map[tpm2.TPMPT]uint32, error) {
	response, err := tpm2.GetCapability{
		Capability: tpm2.TPMCapTPMProperties, Property: uint32(first), PropertyCount: count,
	}.Execute(t.transport(ctx))
	if err != nil {
		return nil, fmt.Errorf("read TPM properties: %w", err)
	}
	list, err := response.CapabilityData.Data.TPMProperties()
	if err != nil {
		return nil, fmt.Errorf("read TPM properties: %w", err)
	}
	values := map[tpm2.TPMPT]uint32{}
	for _, property := range list.TPMProperty {
		values[property.Property] = property.Value
	}
	return values, nil
}

// activeBanks returns the names of the PCR banks that have at least one PCR allocated.
func (t *TPM) activeBanks(ctx context.Context) ([]string, error) {
	response, err := tpm2.GetCapability{Capability: tpm2.TPMCapPCRs, PropertyCount: 1}.Execute(t.transport(ctx))
	if err != nil {
		return nil, fmt.Errorf("read PCR banks: %w", err)
	}
	list, err := response.CapabilityData.Data.AssignedPCR()
	if err != nil {
		return nil, fmt.Errorf("read PCR banks: %w", err)
	}
	var banks []string
	for _, bank := range list.PCRSelections {
		if slices.ContainsFunc(bank.PCRSelect, func(b byte) bool { return b != 0 }) {
			banks = append(banks, BankName(bank.Hash))
		}
	}
	return banks, nil
}

// BankName returns the name of a PCR bank as used in configuration files and logs.
func BankName(alg tpm2.TPMAlgID) string {
	switch alg {
	case tpm2.TPMAlgSHA1:
		return "sha1"
	case tpm2.TPMAlgSHA256:
		return "sha256"
	case tpm2.TPMAlgSHA384:
		return "sha384"
	case tpm2.TPMAlgSHA512:
		return "sha512"
	}
	return fmt.Sprintf("TPM_ALG_ID 0x%04x", uint16(alg))
}

// ReadPublic returns the TPMT_PUBLIC of the object at a persistent handle, or nil if the handle is
// empty.
func (t *TPM) ReadPublic(ctx context.Context, handle tpm2.TPMHandle) ([]byte, error) {
	response, err := tpm2.ReadPublic{ObjectHandle: handle}.Execute(t.transport(ctx))
	if errors.Is(err, tpm2.TPMRCHandle) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read persistent handle 0x%08x: %w", uint32(handle), wrapSlotError(err))
	}
	return response.OutPublic.Bytes(), nil
}
