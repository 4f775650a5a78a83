// SPDX-License-Identifier: Apache-2.0

package host

import "context"

// HasCertificate reports whether the TPM stores a certificate for any of its EKs, even a
// certificate that cannot be parsed.
func (p *Prover) HasCertificate(ctx context.Context) (bool, error) {
	ek, unreadable, err := p.firstCertifiedEK(ctx, ekTypes)
	return ek != nil || len(unreadable) > 0, err
}
