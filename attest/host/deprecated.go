// SPDX-License-Identifier: Apache-2.0

package host

import (
	"context"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/tpm"
)

// ErrAnotherKey is the former name of [ErrEKMismatch].
//
// Deprecated: Use ErrEKMismatch.
var ErrAnotherKey = ErrEKMismatch

// ErrPCRMoved is the former name of [ErrPCRChanged].
//
// Deprecated: Use ErrPCRChanged.
var ErrPCRMoved = ErrPCRChanged

// Unmeasured is the former name of [CheckQuoteHasPCRs].
//
// Deprecated: Use CheckQuoteHasPCRs.
func Unmeasured(login *attest.LoginRequest, selection attest.Selection) error {
	return CheckQuoteHasPCRs(login, selection)
}

// Doubt is the former name of [Prover.DiscardCachedKeys].
//
// Deprecated: Use DiscardCachedKeys.
func (p *Prover) Doubt() bool {
	return p.DiscardCachedKeys()
}

// DoubtStorage is the former name of [Prover.DiscardRecordedSRK].
//
// Deprecated: Use DiscardRecordedSRK.
func (p *Prover) DoubtStorage(ctx context.Context) error {
	return p.DiscardRecordedSRK(ctx)
}

// Accepted is the former name of [Prover.ConfirmLogin].
//
// Deprecated: Use ConfirmLogin.
func (p *Prover) Accepted() error {
	return p.ConfirmLogin()
}

// Present is the former name of [Prover.CurrentPolicy].
//
// Deprecated: Use CurrentPolicy.
func (p *Prover) Present(ctx context.Context, bank string, pcrs []int) (tpm.SealPolicy, error) {
	return p.CurrentPolicy(ctx, bank, pcrs)
}

// Moved is the former name of [Prover.ChangedPCRs].
//
// Deprecated: Use ChangedPCRs.
func (p *Prover) Moved(ctx context.Context, policy tpm.SealPolicy) ([]int, error) {
	return p.ChangedPCRs(ctx, policy)
}
