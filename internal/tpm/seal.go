// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/util/sleep"
)

// MaxSecretSize is the maximum size of a sealed secret, in bytes (MAX_SYM_DATA, TPM 2.0 part 2, annex
// A).
const MaxSecretSize = 128

// MaxPolicyStates is the maximum number of PCR states in a SealPolicy. It equals the maximum number of
// branches in one TPM2_PolicyOR (TPM 2.0 part 3, section 23.6).
const MaxPolicyStates = 8

// ErrPCRMismatch means that the current PCR values match none of the states to which a secret is sealed.
var ErrPCRMismatch = errors.New("the secret is sealed to a different boot state")

// ErrUnsealInterrupted means that a PCR was extended during every attempt to unseal a secret. That
// PCR need not be in the secret's policy. The error matches [ErrPCRChanged].
var ErrUnsealInterrupted = fmt.Errorf("every attempt was interrupted: %w", ErrPCRChanged)

// A SealPolicy lists the PCR states in which a secret can be unsealed. The zero value allows any
// state.
type SealPolicy struct {
	Bank tpm2.TPMAlgID // hash algorithm of the PCR bank
	PCRs []int         // PCR indices, in ascending order
	// States lists 1 to MaxPolicyStates allowed states. Each state holds one value for each entry of
	// PCRs, in the same order.
	States [][][]byte
}

func (p SealPolicy) selection() tpm2.TPMLPCRSelection {
	pcrs := make([]uint, len(p.PCRs))
	for i, pcr := range p.PCRs {
		pcrs[i] = uint(pcr)
	}
	return pcrSelection(p.Bank, pcrs)
}

// Check validates the policy. A non-empty policy must have sorted, unique PCRs from 0 to 23, and 1
// to MaxPolicyStates states. Each state must have one value per PCR, with the bank's digest size.
func (p SealPolicy) Check() error {
	if len(p.PCRs) == 0 && len(p.States) == 0 {
		return nil
	}
	hash, err := p.Bank.Hash()
	switch {
	case err != nil:
		return fmt.Errorf("policy: %w", err)
	case len(p.PCRs) == 0 || len(p.PCRs) > 24 || p.PCRs[0] < 0 || p.PCRs[len(p.PCRs)-1] > 23 ||
		!slices.IsSorted(p.PCRs) || len(slices.Compact(slices.Clone(p.PCRs))) != len(p.PCRs):
		return errors.New("policy: PCRs must be 0 to 23, in ascending order, without duplicates")
	case len(p.States) == 0 || len(p.States) > MaxPolicyStates:
		return fmt.Errorf("policy: has %d states, must have 1 to %d", len(p.States), MaxPolicyStates)
	}
	for _, state := range p.States {
		if len(state) != len(p.PCRs) || slices.ContainsFunc(state, func(v []byte) bool { return len(v) != hash.Size() }) {
			return errors.New("policy: a state does not match the PCRs")
		}
	}
	return nil
}

// branches returns the TPM2_PolicyPCR digest of each state.
func (p SealPolicy) branches() ([]tpm2.TPM2BDigest, error) {
	var branches []tpm2.TPM2BDigest
	for _, state := range p.States {
		digest := sha256.Sum256(slices.Concat(state...))
		calculator, err := tpm2.NewPolicyCalculator(tpm2.TPMAlgSHA256)
		if err == nil {
			err = tpm2.PolicyPCR{PcrDigest: tpm2.TPM2BDigest{Buffer: digest[:]}, Pcrs: p.selection()}.Update(calculator)
		}
		if err != nil {
			return nil, fmt.Errorf("policy: %w", err)
		}
		branches = append(branches, tpm2.TPM2BDigest{Buffer: calculator.Hash().Digest})
	}
	return branches, nil
}

// digest returns the authPolicy for an object that is sealed to p. It is empty if p allows any
// state.
func (p SealPolicy) digest() (tpm2.TPM2BDigest, error) {
	branches, err := p.branches()
	switch {
	case err != nil || len(branches) == 0:
		return tpm2.TPM2BDigest{}, err
	case len(branches) == 1:
		return branches[0], nil
	}
	calculator, err := tpm2.NewPolicyCalculator(tpm2.TPMAlgSHA256)
	if err == nil {
		err = tpm2.PolicyOr{PHashList: tpm2.TPMLDigest{Digests: branches}}.Update(calculator)
	}
	if err != nil {
		return tpm2.TPM2BDigest{}, fmt.Errorf("policy: %w", err)
	}
	return tpm2.TPM2BDigest{Buffer: calculator.Hash().Digest}, nil
}

// Seal seals a secret of at most MaxSecretSize bytes to the PCR states in policy. The secret is
// encrypted in a session that is salted to the SRK, so an interposer on the bus cannot read it. If
// a different key has replaced the SRK, that key cannot decrypt the secret, and Seal returns
// ErrWrongSRK.
func (s *Storage) Seal(ctx context.Context, secret []byte, policy SealPolicy) (blob Blob, err error) {
	if len(secret) == 0 || len(secret) > MaxSecretSize {
		return Blob{}, fmt.Errorf("seal: %d bytes, must be 1 to %d", len(secret), MaxSecretSize)
	}
	if err := policy.Check(); err != nil {
		return Blob{}, err
	}
	digest, err := policy.digest()
	if err != nil {
		return Blob{}, err
	}
	if err := s.flushLoadedKey(ctx); err != nil {
		return Blob{}, err
	}
	err = s.withSRK(ctx, func(parent Key) error {
		return s.withSession(ctx, parent, sealSession, func(session tpm2.Session) (err error) {
			blob, err = s.seal(ctx, parent, session, secret, digest)
			return err
		})
	})
	if err != nil {
		return Blob{}, fmt.Errorf("seal: %w", err)
	}
	return blob, nil
}

func (s *Storage) seal(ctx context.Context, parent Key, session tpm2.Session, secret []byte, policy tpm2.TPM2BDigest) (Blob, error) {
	response, err := tpm2.Create{
		ParentHandle: tpm2.AuthHandle{Handle: parent.handle, Name: parent.name, Auth: session},
		InSensitive: tpm2.TPM2BSensitiveCreate{Sensitive: &tpm2.TPMSSensitiveCreate{
			Data: tpm2.NewTPMUSensitiveCreate(&tpm2.TPM2BSensitiveData{Buffer: secret}),
		}},
		InPublic: tpm2.New2B(sealTemplate(policy)),
	}.Execute(s.tpm.transport(ctx))
	if err != nil {
		return Blob{}, wrapStorageError(err)
	}
	return Blob{Public: response.OutPublic.Bytes(), Private: response.OutPrivate.Buffer}, nil
}

// sealTemplate returns the template of a sealed data object. Without a policy, the object's empty
// password unseals it. With a policy, only the policy does. The object is exempt from
// dictionary-attack protection, so that another program's wrong passwords cannot lock it.
func sealTemplate(policy tpm2.TPM2BDigest) tpm2.TPMTPublic {
	return tpm2.TPMTPublic{
		Type:    tpm2.TPMAlgKeyedHash,
		NameAlg: tpm2.TPMAlgSHA256,
		ObjectAttributes: tpm2.TPMAObject{
			FixedTPM: true, FixedParent: true, NoDA: true, UserWithAuth: len(policy.Buffer) == 0,
		},
		AuthPolicy: policy,
		Parameters: tpm2.NewTPMUPublicParms(tpm2.TPMAlgKeyedHash, &tpm2.TPMSKeyedHashParms{
			Scheme: tpm2.TPMTKeyedHashScheme{Scheme: tpm2.TPMAlgNull},
		}),
	}
}

// Unseal returns the secret in blob. The secret is encrypted on the bus, as in Seal. Unseal returns
// ErrPCRMismatch if the PCRs do not satisfy policy, and ErrWrongSRK if blob belongs to a different SRK.
//
// Another program may have persisted or evicted an SRK since blob was sealed. If the persistent SRK
// cannot unseal blob, Unseal therefore tries again under the owner hierarchy's transient SRK,
// without comparing that SRK with a recorded key. That reveals nothing to a passive listener. An
// active device on the bus could supply its own key, but such a device can unseal the blob anyway.
func (s *Storage) Unseal(ctx context.Context, blob Blob, policy SealPolicy) (secret []byte, err error) {
	if err := policy.Check(); err != nil {
		return nil, err
	}
	if err := s.flushLoadedKey(ctx); err != nil {
		return nil, err
	}
	secret, err = s.loadAndUnseal(ctx, blob, policy)
	if s.persistent && errors.Is(err, ErrWrongSRK) && ctx.Err() == nil {
		transient := &Storage{tpm: s.tpm, hierarchy: tpm2.TPMRHOwner}
		retrySecret, retryErr := transient.loadAndUnseal(ctx, blob, policy)
		if !errors.Is(retryErr, ErrWrongSRK) {
			secret, err = retrySecret, retryErr
		}
	}
	if err != nil {
		return nil, fmt.Errorf("unseal: %w", err)
	}
	return secret, nil
}

func (s *Storage) loadAndUnseal(ctx context.Context, blob Blob, policy SealPolicy) (secret []byte, err error) {
	// The session is salted to the SRK, so the SRK stays loaded until the secret is unsealed.
	err = s.withSRK(ctx, func(parent Key) (err error) {
		object, err := s.loadUnder(ctx, parent, blob)
		if err != nil {
			return fmt.Errorf("load: %w", err)
		}
		defer func() { err = s.tpm.flushAfter(ctx, object.handle, err) }()
		secret, err = s.unsealWithRetry(ctx, parent, object, policy)
		return err
	})
	if err != nil {
		clear(secret)
		return nil, err
	}
	return secret, nil
}

// minUnsealAttempts is the number of attempts that a secret gets even after Config.PCRWait has
// elapsed. A single command can take longer than that if the kernel queues it behind a slow one.
const minUnsealAttempts = 5

// unsealWithRetry satisfies the policy and runs TPM2_Unseal. The TPM rejects the session if a PCR is
// extended between these two steps, even a PCR outside the policy. IMA extends PCR 10 for every new
// program, so during a boot a slow TPM can reject every attempt for many seconds. unsealWithRetry
// therefore retries for Config.PCRWait, with pauses that leave the TPM to IMA.
//
// It also retries a mismatch in a session that was used before, because wolfTPM does not reset a
// policy session after use. The failure has flushed that session.
func (s *Storage) unsealWithRetry(ctx context.Context, parent, object Key, policy SealPolicy) (secret []byte, err error) {
	kind := unsealPolicySession
	if len(policy.States) == 0 {
		kind = unsealSession
	}
	backoff := 5 * time.Millisecond
	for attempt := 1; ; attempt++ {
		isReused := s.batch != nil && s.batch.session != nil && s.batch.kind == kind
		err = s.withSession(ctx, parent, kind, func(session tpm2.Session) (err error) {
			if err := s.satisfyPolicy(ctx, session, policy); err != nil {
				return err
			}
			secret, err = s.unseal(ctx, object, session)
			return err
		})
		if isReused && errors.Is(err, ErrPCRMismatch) {
			continue
		}
		if !errors.Is(err, tpm2.TPMRCPCRChanged) {
			return secret, err
		}
		deadline := s.tpm.pcrDeadline()
		if attempt >= minUnsealAttempts && time.Now().After(deadline) {
			return nil, fmt.Errorf("%w: %w", ErrUnsealInterrupted, err)
		}
		if !sleep.For(ctx, backoff) {
			return nil, fmt.Errorf("%w: %w", ErrUnsealInterrupted, ctx.Err())
		}
		backoff = min(2*backoff, time.Second/4)
	}
}

func (s *Storage) satisfyPolicy(ctx context.Context, session tpm2.Session, policy SealPolicy) error {
	if len(policy.States) == 0 {
		return nil
	}
	if _, err := (tpm2.PolicyPCR{PolicySession: session.Handle(), Pcrs: policy.selection()}).Execute(s.tpm.transport(ctx)); err != nil {
		return fmt.Errorf("policy PCR: %w", err)
	}
	if len(policy.States) == 1 {
		return nil
	}
	branches, err := policy.branches()
	if err != nil {
		return err
	}
	_, err = tpm2.PolicyOr{PolicySession: session.Handle(), PHashList: tpm2.TPMLDigest{Digests: branches}}.Execute(s.tpm.transport(ctx))
	if errors.Is(err, tpm2.TPMRCValue) {
		return fmt.Errorf("%w: %w", ErrPCRMismatch, err)
	}
	return err
}

func (s *Storage) unseal(ctx context.Context, object Key, session tpm2.Session) ([]byte, error) {
	response, err := tpm2.Unseal{
		ItemHandle: tpm2.AuthHandle{Handle: object.handle, Name: object.name, Auth: session},
	}.Execute(s.tpm.transport(ctx))
	switch {
	case errors.Is(err, tpm2.TPMRCPolicyFail):
		return nil, fmt.Errorf("%w: %w", ErrPCRMismatch, err)
	case err != nil:
		return nil, wrapStorageError(err)
	}
	return response.OutData.Buffer, nil
}
