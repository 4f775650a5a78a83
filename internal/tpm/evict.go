// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"context"
	"fmt"

	"github.com/google/go-tpm/tpm2"
)

// Evict removes the persistent key at primary.Handle with TPM2_EvictControl, and reports whether it
// did so. A key that does not match primary is left in place.
func (t *TPM) Evict(ctx context.Context, primary Primary) (bool, error) {
	key, found, err := t.findPersistent(ctx, primary)
	if err != nil || !found {
		return false, err
	}
	_, err = tpm2.EvictControl{
		Auth:             t.hierarchyAuth(tpm2.TPMRHOwner),
		ObjectHandle:     &tpm2.NamedHandle{Handle: key.handle, Name: key.name},
		PersistentHandle: primary.Handle,
	}.Execute(t.transport(ctx))
	if err != nil {
		return false, fmt.Errorf("evict 0x%08x: %w", uint32(primary.Handle), wrapHierarchyError(tpm2.TPMRHOwner, err))
	}
	return true, nil
}
