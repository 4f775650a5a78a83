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

// chooseModes decides what key = "auto" means for each order: in the TPM if its program can use a
// key there, else sealed, else a file. A TPM that is only busy makes no key weaker.
func (r *renewal) chooseModes(ctx context.Context) error {
	r.watch.begin(StepKey)
	for _, o := range r.orders {
		if o.mode != issuer.ModeAuto {
			continue
		}
		switch cannot := r.tryProtection(ctx, o); {
		case ctx.Err() != nil || temporary(cannot) || errors.Is(cannot, host.ErrStorage):
			return step.Wrap(StepTPM, o.cert.Name, cmp.Or(cannot, ctx.Err()))
		case cannot != nil:
			o.mode, o.why = issuer.ModeFile, fmt.Sprintf("the TPM cannot protect it: %v", cannot)
			r.agent.log.Warn("the key is kept in a file", "certificate", o.cert.Name, "cause", cannot)
		case o.cert.NoTPMKey() != "":
			o.mode, o.why = issuer.ModeSealed, "no key in the TPM: "+o.cert.NoTPMKey()
		default:
			o.mode, o.why = issuer.ModeResident, "loads_tss2 = true: its reader can use a key in the TPM"
		}
	}
	return nil
}

// tryProtection seals one byte, to see whether this host can protect the key of an order.
func (r *renewal) tryProtection(ctx context.Context, o *order) (err error) {
	var policy issuer.Policy
	if o.cert.NoTPMKey() != "" {
		if policy, err = r.policy(ctx); err != nil {
			return err
		}
		if err := o.set.install.KeepsInMemory(ctx, o.set.item(o.cert.Name)); err != nil {
			return err
		}
	}
	return r.underRoot(ctx, []*order{o}, func(*order) error {
		storage, err := r.prover.Storage(ctx)
		if err == nil {
			_, err = storage.Seal(ctx, []byte{0}, policy)
		}
		return err
	})
}

// makeKeys makes a fresh key for each order.
func (r *renewal) makeKeys(ctx context.Context) error {
	return r.underRoot(ctx, r.orders, func(o *order) (err error) {
		var storage issuer.Storage // nil: the key needs none
		if o.mode == issuer.ModeResident {
			if storage, err = r.prover.Storage(ctx); err != nil {
				return step.Wrap(StepTPM, o.cert.Name, err)
			}
		}
		o.key, err = issuer.NewKey(ctx, o.mode, storage)
		return o.keyError(err)
	})
}

// seal seals the keys that have to come back after a reboot, all to the same states of the machine.
func (r *renewal) seal(ctx context.Context) error {
	r.watch.begin(StepKey)
	orders := slices.DeleteFunc(slices.Clone(r.orders), func(o *order) bool { return o.mode != issuer.ModeSealed || o.unnamed != nil })
	if len(orders) == 0 {
		return nil
	}
	policy, err := r.policy(ctx)
	if err != nil {
		return err
	}
	return r.retryWithNewRoot(ctx, func() error { return r.sealKeys(ctx, orders, policy) })
}

// sealKeys seals the keys of orders in one TPM session, which has ended when it returns.
func (r *renewal) sealKeys(ctx context.Context, orders []*order, policy issuer.Policy) error {
	storage, err := r.prover.Storage(ctx)
	if err != nil {
		return step.Wrap(StepTPM, orders[0].cert.Name, err)
	}
	if len(orders) > 1 { // for a single key, a batch costs one more command
		storage.BeginBatch()
	}
	sealErr := each(orders, func(o *order) (err error) {
		o.sealed, err = o.key.Seal(ctx, storage, policy)
		return o.keyError(err)
	})
	endErr := step.Wrap(StepTPM, "", storage.EndBatch(ctx))
	if sealErr != nil {
		return sealErr
	}
	if endErr != nil {
		return endErr
	}
	return r.prover.Accepted() // the key that logged in has vouched for a new root
}

// policy returns what keys are sealed to: the present state of the machine, and the announced ones.
func (r *renewal) policy(ctx context.Context) (issuer.Policy, error) {
	seal := r.agent.config.Seal
	if seal.Policy == "none" {
		return issuer.Policy{}, nil
	}
	policy, err := r.prover.Present(ctx, seal.Bank, seal.PCRs)
	for _, planned := range r.agent.recall().Announced {
		if planned.Bank == seal.Bank && len(policy.States) > 0 {
			planned.addTo(&policy)
		}
	}
	return policy, err
}

// underRoot calls do for each order, and starts over like retryWithNewRoot.
func (r *renewal) underRoot(ctx context.Context, orders []*order, do func(*order) error) error {
	return r.retryWithNewRoot(ctx, func() error { return each(orders, do) })
}

// retryWithNewRoot calls do, and once more if the TPM has another storage root than before. Keys
// under the old root are lost, so do must only create new keys.
func (r *renewal) retryWithNewRoot(ctx context.Context, do func() error) error {
	err := do()
	if !errors.Is(err, host.ErrStorage) || ctx.Err() != nil {
		return err
	}
	if err := r.forgetRoot(ctx, err); err != nil {
		return err
	}
	return do()
}

func (r *renewal) forgetRoot(ctx context.Context, cause error) error {
	r.agent.log.Warn("the TPM has another storage root than before: it was cleared or replaced", "cause", cause)
	return step.Wrap(StepTPM, "", r.prover.DoubtStorage(ctx))
}

// keyError tells a TPM that fails from a key that cannot be made.
func (o *order) keyError(err error) error {
	if isAny(err, host.ErrBusy, host.ErrNoAnswer, host.ErrAuth, host.ErrPCRMoved) {
		return step.Wrap(StepTPM, o.cert.Name, err)
	}
	return step.Wrap(StepKey, o.cert.Name, err)
}
