// SPDX-License-Identifier: Apache-2.0

package host

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
)

// Forget evicts this host's AK from the TPM's persistent memory, and deletes the TPM and SRK
// records from the state directory. It reports whether the TPM held the AK. Other persistent
// objects, including the SRK, are left in place.
func (p *Prover) Forget(ctx context.Context) (evicted bool, err error) {
	if evicted, err = p.tpm.Evict(ctx, akPrimary()); err != nil {
		return false, fmt.Errorf("forget attestation key: %w", err)
	}
	p.keys = nil
	if p.config.StateDir == "" {
		return evicted, nil
	}
	for _, name := range []string{RecordName, RootRecordName} {
		removeErr := removeRecord(filepath.Join(p.config.StateDir, name))
		err = errors.Join(err, removeErr)
	}
	return evicted, err
}
