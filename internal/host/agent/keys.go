// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/issuer"
)

// chooseKeyModes resolves key = "auto" for each order. The first choice is a key inside the TPM, if
// the service supports it. The next is a sealed key, and the last is a plain file. A transient TPM
// error fails the renewal instead of selecting a weaker mode.
func (r *renewal) chooseKeyModes(ctx context.Context) error {
	r.stopwatch.begin(StepKey)
	for _, o := range r.orders {
		if o.mode != issuer.ModeAuto {
			continue
		}
		protectErr := r.checkKeyProtection(ctx, o)
		switch {
		case ctx.Err() != nil || isTransientTPMError(protectErr) || errors.Is(protectErr, host.ErrStorage):
			return step.Wrap(StepTPM, o.cert.Name, cmp.Or(protectErr, ctx.Err()))
		case protectErr != nil:
			o.mode = issuer.ModeFile
			o.modeReason = fmt.Sprintf("the TPM cannot protect the key: %v", protectErr)
			r.agent.log.Warn("storing the key in a plain file because the TPM cannot protect it", "certificate", o.cert.Name, "cause", protectErr)
		case o.cert.TPMKeyUnsupportedReason() != "":
			o.mode = issuer.ModeSealed
			o.modeReason = "sealed because " + o.cert.TPMKeyUnsupportedReason()
		default:
			o.mode = issuer.ModeResident
			o.modeReason = "the service can use a key in the TPM (loads_tss2 = true)"
		}
	}
	return nil
}

// checkKeyProtection tests whether this host can protect the key of an order, by sealing a single
// byte.
func (r *renewal) checkKeyProtection(ctx context.Context, o *order) (err error) {
	var policy issuer.Policy
	if o.cert.TPMKeyUnsupportedReason() != "" {
		if policy, err = r.sealPolicy(ctx); err != nil {
			return err
		}
		if err := o.set.installer.KeepsInMemory(ctx, o.set.item(o.cert.Name)); err != nil {
			return err
		}
	}
	return r.forEachOrderWithSRKRetry(ctx, []*order{o}, func(*order) error {
		storage, err := r.prover.Storage(ctx)
		if err == nil {
			_, err = storage.Seal(ctx, []byte{0}, policy)
		}
		return err
	})
}

// generateKeys generates a new key for each order.
func (r *renewal) generateKeys(ctx context.Context) error {
	return r.forEachOrderWithSRKRetry(ctx, r.orders, func(o *order) (err error) {
		var storage issuer.Storage // only keys inside the TPM need the storage root key
		if o.mode == issuer.ModeResident {
			if storage, err = r.prover.Storage(ctx); err != nil {
				return step.Wrap(StepTPM, o.cert.Name, err)
			}
		}
		o.key, err = issuer.NewKey(ctx, o.mode, storage)
		return o.wrapKeyError(err)
	})
}

// sealKeys seals the keys that must be recovered after a reboot. All keys get the same PCR policy.
func (r *renewal) sealKeys(ctx context.Context) error {
	r.stopwatch.begin(StepKey)
	orders := slices.DeleteFunc(slices.Clone(r.orders), func(o *order) bool { return o.mode != issuer.ModeSealed || o.dropErr != nil })
	if len(orders) == 0 {
		return nil
	}
	policy, err := r.sealPolicy(ctx)
	if err != nil {
		return err
	}
	return r.retryIfSRKChanged(ctx, func() error { return r.sealBatch(ctx, orders, policy) })
}

// sealBatch seals the keys of orders in a single TPM session, and ends the session before it
// returns.
func (r *renewal) sealBatch(ctx context.Context, orders []*order, policy issuer.Policy) error {
	storage, err := r.prover.Storage(ctx)
	if err != nil {
		return step.Wrap(StepTPM, orders[0].cert.Name, err)
	}
	if len(orders) > 1 { // for a single key, a batch would cost an extra command
		storage.BeginBatch()
	}
	sealErr := forEach(orders, func(o *order) (err error) {
		o.sealedKey, err = o.key.Seal(ctx, storage, policy)
		return o.wrapKeyError(err)
	})
	endErr := step.Wrap(StepTPM, "", storage.EndBatch(ctx))
	if sealErr != nil {
		return sealErr
	}
	if endErr != nil {
		return endErr
	}
	// The logged-in AK may have certified a new SRK. ConfirmLogin records that SRK.
	return r.prover.ConfirmLogin()
}

// sealPolicy returns the policy for sealing keys. It allows the current PCR values and all
// announced values.
func (r *renewal) sealPolicy(ctx context.Context) (issuer.Policy, error) {
	seal := r.agent.config.Seal
	if seal.Policy == "none" {
		return issuer.Policy{}, nil
	}
	policy, err := r.prover.CurrentPolicy(ctx, seal.Bank, seal.PCRs)
	for _, announcement := range r.agent.loadState().Announced {
		if announcement.Bank == seal.Bank && len(policy.States) > 0 {
			announcement.addTo(&policy)
		}
	}
	return policy, err
}

// forEachOrderWithSRKRetry calls fn for each order. It restarts from the first order if the SRK has
// changed.
func (r *renewal) forEachOrderWithSRKRetry(ctx context.Context, orders []*order, fn func(*order) error) error {
	return r.retryIfSRKChanged(ctx, func() error { return forEach(orders, fn) })
}

// retryIfSRKChanged calls fn, and calls it a second time if the TPM's storage root key (SRK)
// differs from the recorded SRK. Keys under the old SRK are lost, so fn must only create new keys.
func (r *renewal) retryIfSRKChanged(ctx context.Context, fn func() error) error {
	err := fn()
	if !errors.Is(err, host.ErrStorage) || ctx.Err() != nil {
		return err
	}
	if err := r.invalidateSRK(ctx, err); err != nil {
		return err
	}
	return fn()
}

func (r *renewal) invalidateSRK(ctx context.Context, cause error) error {
	r.agent.log.Warn("the TPM's storage root key has changed, so the TPM was cleared or replaced", "cause", cause)
	return step.Wrap(StepTPM, "", r.prover.DiscardRecordedSRK(ctx))
}

// wrapKeyError attributes err to the TPM step if the TPM has failed, and to the key step otherwise.
func (o *order) wrapKeyError(err error) error {
	if isAnyError(err, host.ErrBusy, host.ErrNoAnswer, host.ErrAuth, host.ErrPCRChanged) {
		return step.Wrap(StepTPM, o.cert.Name, err)
	}
	return step.Wrap(StepKey, o.cert.Name, err)
}
