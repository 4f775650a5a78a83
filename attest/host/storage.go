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

// Errors of the storage root that a caller has a hint for.
var (
	ErrStorage = tpm.ErrStorage // a key or secret of another storage root: the TPM was cleared, or is another one
	ErrState   = tpm.ErrState   // the machine is in no state that a secret is sealed to
	ErrAuth    = tpm.ErrAuth    // a hierarchy has another authorisation value than the configured
)

// ErrNoRecord says that this host has no storage root on record, and so cannot know
// which key a secret may be asked from.
var ErrNoRecord = errors.New("no record of the TPM's storage root")

// Storage gives the storage root of this TPM, which the prover closes, for keys that
// are about to be made. With a record it costs the TPM nothing, and only the key on
// record will do. Without one the TPM is asked, and the attestation key has to say
// which key it is, so that nothing between this program and the TPM can give a key of
// its own. Accepted puts that on record.
func (p *Prover) Storage(ctx context.Context) (*tpm.Storage, error) {
	if p.keys == nil {
		if err := p.refreshKeys(ctx); err != nil {
			return nil, err
		}
	}
	if p.storage != nil && p.isCurrentAK(p.storageAKName) {
		return p.storage, nil
	}
	if err := p.closeStorage(ctx); err != nil {
		return nil, err
	}
	if err := p.openStorage(ctx); err != nil {
		return nil, fmt.Errorf("find storage root: %w", err)
	}
	return p.storage, nil
}

// isCurrentAK says whether this is the attestation key that the server is told about.
func (p *Prover) isCurrentAK(akName []byte) bool { return bytes.Equal(akName, p.keys.ak.Name()) }

// openStorage takes the storage root on record, or has another one vouched for.
func (p *Prover) openStorage(ctx context.Context) error {
	record := p.usableSRKRecord()
	if record != nil && record.root.Parent != tpm2.TPMRHOwner {
		return p.openRecordedSRK(ctx, record)
	}
	storage, err := p.tpm.Storage(ctx, nil)
	if err != nil {
		return err
	}
	switch persistentSRK := storage.Root(); {
	case record == nil:
		return p.certifySRK(ctx, storage)
	case persistentSRK == nil:
		return p.openRecordedSRK(ctx, record)
	case !bytes.Equal(persistentSRK.Public, record.root.Public):
		return ErrStorage
	default: // it has become persistent since, which makes it cheaper
		return p.certifySRK(ctx, storage)
	}
}

// usableSRKRecord is the storage root on record that the present attestation key vouched
// for, unless it is in doubt.
func (p *Prover) usableSRKRecord() *srkRecord {
	record, err := loadSRKRecord(p.config.StateDir)
	if err != nil { // the attestation key certifies the root again, and Accepted replaces the file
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
	p.storage, p.storageAKName = storage, record.akName
	return nil
}

// certifySRK has the attestation key certify the storage root. If the record of the
// attestation key turns out wrong, the keys are looked up once more; not after a login,
// which has proven the record.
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
	p.storage, p.storageAKName = storage, p.keys.ak.Name()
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

// RecordedStorage gives the storage root on record, for secrets that were sealed
// before. It asks nobody, and takes no other one: ErrNoRecord where there is none.
func (p *Prover) RecordedStorage(ctx context.Context) (*tpm.Storage, error) {
	record, err := loadSRKRecord(p.config.StateDir)
	if err != nil {
		return nil, err
	}
	if record == nil {
		return nil, ErrNoRecord
	}
	if p.storage != nil && bytes.Equal(p.storageAKName, record.akName) && p.storage.Is(record.root) {
		return p.storage, nil
	}
	if err := p.closeStorage(ctx); err != nil {
		return nil, err
	}
	if err := p.openRecordedSRK(ctx, record); err != nil {
		return nil, err
	}
	return p.storage, nil
}

// Accepted is for after the server has let this host in: then its attestation key is
// that of a TPM which the server trusts, and what it vouched for goes on record.
func (p *Prover) Accepted() error {
	p.loginConfirmed = true
	if p.storage == nil || p.keys == nil || p.config.LookOnly || !p.isCurrentAK(p.storageAKName) {
		return nil
	}
	root := p.storage.Root() // one that was vouched for is known
	return srkRecord{root: *root, akName: p.storageAKName}.save(p.config.StateDir)
}

// DoubtStorage turns away from the storage root on record, so that the next Storage
// asks the TPM itself. It is for after ErrStorage, where new keys are about to be
// made and nothing old is to be opened.
func (p *Prover) DoubtStorage(ctx context.Context) error {
	p.ignoreSRKRecord = true
	return p.closeStorage(ctx)
}

func (p *Prover) closeStorage(ctx context.Context) error {
	if p.storage == nil {
		return nil
	}
	storage := p.storage
	p.storage, p.storageAKName = nil, nil
	return storage.Close(ctx)
}

// certifyResidentKeys has the TPM say of each key that is in it that it is there.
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

// Present is the policy that is met in the present state of the machine: the
// values of these PCRs of a bank ("sha256" or "sha384") as they are now.
func (p *Prover) Present(ctx context.Context, bank string, pcrs []int) (tpm.SealPolicy, error) {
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

// Moved lists the PCRs of a policy that have another value now than in the first
// of its states.
func (p *Prover) Moved(ctx context.Context, policy tpm.SealPolicy) ([]int, error) {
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
