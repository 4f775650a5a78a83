// SPDX-License-Identifier: Apache-2.0

package host

import (
	"context"

	"funlab.casa/omen/internal/tpm"
)

// Condition describes the TPM state that can make commands fail, such as a dictionary-attack
// lockout or a lack of free slots.
type Condition = tpm.Condition

// Condition reads the TPM's current condition. It uses no authorization, so it cannot increase the
// dictionary-attack counter.
func (p *Prover) Condition(ctx context.Context) (*Condition, error) { return p.tpm.Condition(ctx) }
