// SPDX-License-Identifier: Apache-2.0

package keypair

import (
	"context"
	"crypto/x509"
	"time"
)

// Authorities is the former name of [ChainVerifier].
//
// Deprecated: Use ChainVerifier.
type Authorities = ChainVerifier

// Vouch is the former name of [ChainVerifier.Verify].
//
// Deprecated: Use Verify.
func (v ChainVerifier) Vouch(p *Pair, ca []*x509.Certificate, usage x509.ExtKeyUsage, now time.Time) error {
	return v.Verify(p, ca, usage, now)
}

// Resident is the former name of [TPMSigner].
//
// Deprecated: Use TPMSigner.
type Resident = TPMSigner

// Lend is the former name of [TPMSigner.Bind].
//
// Deprecated: Use Bind.
func (s *TPMSigner) Lend(ctx context.Context, sign SignFunc) {
	s.Bind(ctx, sign)
}
