// SPDX-License-Identifier: Apache-2.0

package verification

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/bench/proof"
)

// renewalPairs is the minimum number of pairs for the renewal's ratio, also in a short run. That ratio is within
// a few percent of its target, so a median of fewer pairs can miss the target by chance.
const renewalPairs = 1001

// Measure returns all metrics of this package. Each ratio is the median over at least the given
// number of pairs.
func Measure(ctx context.Context, pairs int) (metrics map[string]float64, err error) {
	log, err := proof.UbuntuLog(ctx)
	if err != nil {
		return nil, err
	}
	machine, err := proof.Boot(log)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, machine.Close()) }()
	metrics = map[string]float64{}
	if err := measureFirstLogin(ctx, machine, pairs, metrics); err != nil {
		return nil, fmt.Errorf("first login: %w", err)
	}
	if err := measureRenewal(ctx, machine, pairs, metrics); err != nil {
		return nil, fmt.Errorf("renewal: %w", err)
	}
	return metrics, nil
}

func measureFirstLogin(ctx context.Context, m *proof.Machine, pairs int, metrics map[string]float64) error {
	p, err := m.FirstLogin(ctx)
	if err != nil {
		return err
	}
	creation, err := m.CertifyCreation()
	if err != nil {
		return err
	}
	nonce := quoteNonce(p)
	policy, err := bootPolicyFor(p)
	if err != nil {
		return err
	}
	omen := func() error { return omenFirstLogin(p, policy) }
	for name, baseline := range map[string]func() error{
		"verify_login_over_goattestation": newGoAttestation(m, p, creation, nonce).verify,
		"verify_login_over_gotpmtools":    newGoTPMTools(m, p, nonce).verify,
	} {
		if metrics[name], err = medianCostRatio(pairs, omen, baseline); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	bytes, err := bytesPerRun(omen)
	metrics["verify_login_alloc_over_log"] = bytes / float64(len(m.Log))
	return err
}

// quoteNonce returns the nonce that the other libraries must expect in the quote. Omen derives this
// nonce from the whole login with [attest.QuoteBinding].
func quoteNonce(p *proof.Proof) []byte {
	b := attest.Binding{
		Kind: p.Challenge.Kind, Secret: p.Challenge.Secret,
		Audience: p.Login.Audience, Keys: p.Login.Keys, EventLogHash: [32]byte(p.Login.EventLogHash),
	}
	nonce := attest.QuoteBinding(b)
	return nonce[:]
}

func measureRenewal(ctx context.Context, m *proof.Machine, pairs int, metrics map[string]float64) error {
	p, err := m.Renewal(ctx)
	if err != nil {
		return err
	}
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return err
	}
	baseline, err := newSignatureBaseline(p, key)
	if err != nil {
		return err
	}
	metrics["verify_renewal_over_signatures"], err = medianCostRatio(max(pairs, renewalPairs), newRenewalWithLoginKey(p, key), baseline)
	return err
}
