// SPDX-License-Identifier: Apache-2.0

package host

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/tpm"
)

// Errors from SRK operations for which callers can offer a specific hint.
var (
	// ErrStorage means that a key or secret belongs to a different SRK, because the TPM was cleared
	// or replaced.
	ErrStorage = tpm.ErrWrongSRK
	// ErrState means that the current PCR values match none of the boot states that a secret is
	// sealed to.
	ErrState = tpm.ErrPCRMismatch
	// ErrAuth means that a hierarchy's password differs from the configured password.
	ErrAuth = tpm.ErrAuth
)

// ErrNoRecord means that this host has no SRK record, so it does not know which SRK to trust for
// unsealing.
var ErrNoRecord = errors.New("no record of the TPM's storage root")

// Storage returns the TPM's SRK, for creating new keys. The Prover owns the result and closes it.
//
// If an SRK is recorded for the current AK, only that key is accepted. A recorded persistent SRK
// costs no TPM command. Without a record, Storage gets the SRK from the TPM and certifies it with
// the AK, so that an interposer between this program and the TPM cannot substitute its own key.
// [Prover.ConfirmLogin] then records the SRK.
func (p *Prover) Storage(ctx context.Context) (*tpm.Storage, error) {
	if p.keys == nil {
		if err := p.refreshKeys(ctx); err != nil {
			return nil, err
		}
	}
	if p.storage != nil && p.isCurrentAK(p.storageAKName) {
		return p.storage, nil
	}
	if err := p.closeSRK(ctx); err != nil {
		return nil, err
	}
	if err := p.openSRK(ctx); err != nil {
		return nil, fmt.Errorf("find storage root: %w", err)
	}
	return p.storage, nil
}

// isCurrentAK reports whether akName is the Name of the AK that is presented to the server.
func (p *Prover) isCurrentAK(akName []byte) bool { return bytes.Equal(akName, p.keys.ak.Name()) }

// openSRK opens the recorded SRK, or certifies a new SRK with the AK.
func (p *Prover) openSRK(ctx context.Context) error {
	record := p.usableSRKRecord()
	if record != nil && record.root.Parent != tpm2.TPMRHOwner {
		return p.openRecordedSRK(ctx, record)
	}
	storage, err := p.tpm.Storage(ctx, nil)
	if err != nil {
		return err
	}
	persistentSRK := storage.Root()
	switch {
	case record == nil:
		return p.certifySRK(ctx, storage)
	case persistentSRK == nil:
		return p.openRecordedSRK(ctx, record)
	case !bytes.Equal(persistentSRK.Public, record.root.Public):
		return ErrStorage
	default:
		// The recorded SRK has since been made persistent. Certify it at its persistent handle, so
		// that later runs do not have to recreate it.
		return p.certifySRK(ctx, storage)
	}
}

// usableSRKRecord returns the SRK record if the current AK certified it and DiscardRecordedSRK has
// not been called. Otherwise it returns nil.
func (p *Prover) usableSRKRecord() *srkRecord {
	record, err := loadSRKRecord(p.config.StateDir)
	// An unreadable record is recoverable: the AK certifies the SRK again, and ConfirmLogin
	// replaces the file.
	if err != nil {
		return nil
	}
	if p.ignoreSRKRecord || record == nil || !p.isCurrentAK(record.akName) {
		return nil
	}
	return record
}

func (p *Prover) openRecordedSRK(ctx context.Context, record *srkRecord) error {
	storage, err := p.tpm.Storage(ctx, &record.root)
	if err != nil {
		return err
	}
	p.storage = storage
	p.storageAKName = record.akName
	return nil
}

// certifySRK certifies the SRK with the AK, and makes it the Prover's open SRK.
//
// The AK in the TPM record may be outdated. If certification with that AK fails, certifySRK reads
// the EK and AK from the TPM and tries once more. It skips the retry after a successful login,
// which has shown that the recorded keys are correct.
func (p *Prover) certifySRK(ctx context.Context, storage *tpm.Storage) error {
	err := p.certifySRKOnce(ctx, storage)
	if err != nil && !p.keysFromTPM && !p.loginConfirmed && mayBeKeyProblem(ctx, err) {
		if err := p.refreshKeys(ctx); err != nil {
			return err
		}
		err = p.certifySRKOnce(ctx, storage)
	}
	if err != nil {
		return err
	}
	p.storage = storage
	p.storageAKName = p.keys.ak.Name()
	return nil
}

func (p *Prover) certifySRKOnce(ctx context.Context, storage *tpm.Storage) error {
	nonce := make([]byte, sha256.Size)
	if _, err := rand.Read(nonce); err != nil {
		return err
	}
	return p.withAK(ctx, func(ak tpm.Key) error {
		info, signature, err := storage.CertifyRoot(ctx, ak, nonce)
		if err != nil {
			return err
		}
		return verifyAKSignature(p.keys.ak, info, signature)
	})
}

// RecordedStorage returns the recorded SRK, for unsealing existing secrets. It does not query the
// TPM for an SRK and never certifies a new SRK. It returns [ErrNoRecord] if there is no valid record.
func (p *Prover) RecordedStorage(ctx context.Context) (*tpm.Storage, error) {
	record, err := loadSRKRecord(p.config.StateDir)
	if err != nil {
		return nil, err
	}
	if record == nil {
		return nil, ErrNoRecord
	}
	if p.storage != nil && bytes.Equal(p.storageAKName, record.akName) && p.storage.UsesSRK(record.root) {
		return p.storage, nil
	}
	if err := p.closeSRK(ctx); err != nil {
		return nil, err
	}
	if err := p.openRecordedSRK(ctx, record); err != nil {
		return nil, err
	}
	return p.storage, nil
}

// ConfirmLogin records the SRK that the AK has certified. The caller must call it after the server
// has accepted a login. Only then is the AK known to belong to a TPM that the server trusts.
func (p *Prover) ConfirmLogin() error {
	p.loginConfirmed = true
	if p.storage == nil || p.keys == nil || p.config.LookOnly || !p.isCurrentAK(p.storageAKName) {
		return nil
	}
	root := p.storage.Root() // never nil for a certified SRK
	return srkRecord{root: *root, akName: p.storageAKName}.save(p.config.StateDir)
}

// DiscardRecordedSRK makes this Prover ignore the recorded SRK, so that the next call of Storage
// queries the TPM. It does not change the record file. Call it after [ErrStorage], but only if new
// keys are about to be created and no existing secret has to be unsealed.
func (p *Prover) DiscardRecordedSRK(ctx context.Context) error {
	p.ignoreSRKRecord = true
	return p.closeSRK(ctx)
}

func (p *Prover) closeSRK(ctx context.Context) error {
	if p.storage == nil {
		return nil
	}
	storage := p.storage
	p.storage = nil
	p.storageAKName = nil
	return storage.Close(ctx)
}

// certifyResidentKeys runs TPM2_Certify for each key in login that resides in the TPM, and stores
// the results in login.Certify.
func (p *Prover) certifyResidentKeys(ctx context.Context, ak tpm.Key, claim Claim, binding attest.Binding, login *attest.LoginRequest) error {
	if len(claim.Resident) == 0 {
		return nil
	}
	storage, err := p.Storage(ctx)
	if err != nil {
		return err
	}
	login.Certify = make([]*attest.Certification, len(login.Keys))
	for i, key := range login.Keys {
		blob, resident := claim.Resident[string(key)]
		if !resident {
			continue
		}
		qualifyingData := attest.CertifyBinding(binding, key)
		info, signature, err := storage.Certify(ctx, ak, blob, qualifyingData[:])
		if err != nil {
			return fmt.Errorf("certify key: %w", err)
		}
		login.Certify[i] = &attest.Certification{Info: info, Signature: signature}
	}
	return nil
}

// CurrentPolicy returns a seal policy that matches the current values of the given PCRs. The bank
// is "sha256" or "sha384".
func (p *Prover) CurrentPolicy(ctx context.Context, bank string, pcrs []int) (tpm.SealPolicy, error) {
	selection := attest.Selection{Bank: bank, PCRs: pcrs}
	if err := selection.Check(); err != nil {
		return tpm.SealPolicy{}, fmt.Errorf("check PCR selection: %w", err)
	}
	values, _, err := p.readPCRValues(ctx, selection)
	if err != nil {
		return tpm.SealPolicy{}, err
	}
	return tpm.SealPolicy{Bank: selection.Algorithm(), PCRs: pcrs, States: [][][]byte{values}}, nil
}

// ChangedPCRs returns the PCRs of policy whose current values differ from those in the policy's
// first state.
func (p *Prover) ChangedPCRs(ctx context.Context, policy tpm.SealPolicy) ([]int, error) {
	if len(policy.States) == 0 {
		return nil, nil
	}
	current, err := p.tpm.ReadPCRs(ctx, policy.Bank, policy.PCRs)
	if err != nil {
		return nil, err
	}
	var changed []int
	for i, pcr := range policy.PCRs {
		if !bytes.Equal(current[pcr], policy.States[0][i]) {
			changed = append(changed, pcr)
		}
	}
	return changed, nil
}
