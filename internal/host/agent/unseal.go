// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/issuer"
)

// Unseal puts the sealed keys where their services read them, as after a reboot. It needs no
// network. It returns the names of the certificates.
func (a *Agent) Unseal(ctx context.Context) (names []string, err error) {
	a.moveDamagedAside()
	if len(a.config.Certificates) == 0 && len(a.config.Secrets) > 0 {
		return nil, nil
	}
	if err := a.turn.Acquire(ctx, 1); err != nil {
		return nil, step.Wrap(StepTPM, "", err)
	}
	defer a.turn.Release(1)
	err = a.tpm.use(ctx, func(prover *host.Prover) error {
		return step.Wrap(StepKey, "", eachInstalled(a.sets(), func(s set) error {
			opened, err := s.install.Unseal(ctx, opener(prover))
			names = append(names, opened...)
			return err
		}))
	})
	return names, step.Wrap(StepTPM, "", err)
}

// unsealOne unseals a key that is carried over, or rolled back to.
func (a *Agent) unsealOne(ctx context.Context, sealed []byte, leaf *x509.Certificate) (key install.KeyPEM, err error) {
	err = a.tpm.use(ctx, func(prover *host.Prover) error {
		key, err = opener(prover)(ctx, sealed, leaf)
		return err
	})
	return key, err
}

// opener returns a function that unseals keys. All its calls share one TPM session, which ends when
// prover is closed, so the caller must not wait for the network or a service before that.
func opener(prover *host.Prover) install.Opener {
	return func(ctx context.Context, sealed []byte, leaf *x509.Certificate) (install.KeyPEM, error) {
		storage, err := prover.RecordedStorage(ctx)
		if err != nil {
			return nil, err
		}
		storage.BeginBatch()
		key, err := issuer.Unseal(ctx, storage, sealed, leaf.RawSubjectPublicKeyInfo)
		if err != nil {
			return nil, explainState(ctx, prover, sealed, err)
		}
		return key.Reveal(), nil
	}
}

// explainState adds to an error which PCRs have changed since the key was sealed.
func explainState(ctx context.Context, prover *host.Prover, text []byte, cause error) error {
	if !errors.Is(cause, host.ErrState) {
		return cause
	}
	policy, err := issuer.SealedPolicy(text)
	if err != nil {
		return errors.Join(cause, err)
	}
	return explainMoved(ctx, prover, policy, cause)
}

// explainMoved is explainState for a policy that has been read.
func explainMoved(ctx context.Context, prover *host.Prover, policy issuer.Policy, cause error) error {
	if !errors.Is(cause, host.ErrState) {
		return cause
	}
	moved, err := prover.Moved(ctx, policy)
	if err != nil {
		return errors.Join(cause, err)
	}
	return fmt.Errorf("PCR %v changed since the key was sealed: %w", moved, cause)
}
