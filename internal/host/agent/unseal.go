// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/keylime/keylimeguard"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/issuer"
)

// Unseal restores the key files of the installed certificates from their sealed copies, as is
// needed after a reboot. It returns the names of the affected certificates, and does not use the
// network.
func (a *Agent) Unseal(ctx context.Context) (names []string, err error) {
	a.moveDamagedStateAside()
	if len(a.config.Certificates) == 0 && len(a.config.Secrets) > 0 {
		return nil, nil
	}
	if err := a.tpmLock.Acquire(ctx, 1); err != nil {
		return nil, step.Wrap(StepTPM, "", err)
	}
	defer a.tpmLock.Release(1)
	err = a.tpm.withProver(ctx, func(prover *host.Prover) error {
		return step.Wrap(StepKey, "", forEachInstalledSet(a.sets(), func(s certSet) error {
			unsealed, err := s.installer.Unseal(ctx, newKeyUnsealer(prover))
			names = append(names, unsealed...)
			return err
		}))
	})
	a.startFailedServices(ctx, names)
	return names, step.Wrap(StepTPM, "", err)
}

// startFailedServices starts the enabled units that have failed while the keys of the named
// certificates were missing. It does not wait, because the units may be ordered after omen-agent.
func (a *Agent) startFailedServices(ctx context.Context, certificates []string) {
	var names []string
	for _, c := range a.config.Certificates {
		if unit := UnitOf(&c); unit != "" && slices.Contains(certificates, c.Name) {
			names = appendUnique(names, unit)
		}
	}
	if len(names) == 0 {
		return
	}
	units, err := service.States(ctx, names)
	if err != nil { // as in omen-agent-unseal.service, which has no sockets and precedes the services
		a.log.Debug("cannot check for failed services", "error", err)
	}
	for _, unit := range units {
		if !unit.Enabled || unit.Active != "failed" {
			continue
		}
		a.log.Info("starting a service that has failed without its key", "service", unit.Name)
		if err := keylimeguard.BeginRestart(ctx, unit.Name); err != nil {
			a.log.Warn("cannot start a service", "service", unit.Name, "error", err)
		}
	}
}

// unsealKey unseals the key of a certificate that is being carried over or restored by a rollback.
func (a *Agent) unsealKey(ctx context.Context, sealed []byte, leaf *x509.Certificate) (key install.KeyPEM, err error) {
	err = a.tpm.withProver(ctx, func(prover *host.Prover) error {
		key, err = newKeyUnsealer(prover)(ctx, sealed, leaf)
		return err
	})
	return key, err
}

// newKeyUnsealer returns a function that unseals keys. All calls share one TPM session, which stays
// open until prover is closed. While it is open, the caller must not wait for the network or a
// service.
func newKeyUnsealer(prover *host.Prover) install.Opener {
	return func(ctx context.Context, sealed []byte, leaf *x509.Certificate) (install.KeyPEM, error) {
		storage, err := prover.RecordedStorage(ctx)
		if err != nil {
			return nil, err
		}
		storage.BeginBatch()
		key, err := issuer.Unseal(ctx, storage, sealed, leaf.RawSubjectPublicKeyInfo)
		if err != nil {
			return nil, explainUnsealError(ctx, prover, sealed, err)
		}
		return key.Reveal(), nil
	}
}

// explainUnsealError wraps a PCR mismatch error with the list of PCRs that have changed since the
// key was sealed. It returns any other error unchanged.
func explainUnsealError(ctx context.Context, prover *host.Prover, sealed []byte, cause error) error {
	if !errors.Is(cause, host.ErrState) {
		return cause
	}
	policy, err := issuer.SealedPolicy(sealed)
	if err != nil {
		return errors.Join(cause, err)
	}
	return explainPCRChange(ctx, prover, policy, cause)
}

// explainPCRChange is like explainUnsealError, but takes a policy that is already parsed.
func explainPCRChange(ctx context.Context, prover *host.Prover, policy issuer.Policy, cause error) error {
	if !errors.Is(cause, host.ErrState) {
		return cause
	}
	changed, err := prover.ChangedPCRs(ctx, policy)
	if err != nil {
		return errors.Join(cause, err)
	}
	if len(changed) == 0 {
		return fmt.Errorf("the TPM has rejected the key's policy, although no PCR has changed: %w", cause)
	}
	return fmt.Errorf("PCR %v changed since the key was sealed: %w", changed, cause)
}
