// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"sync"

	"github.com/openbao/openbao/sdk/v2/logical"
)

// mountRegistry tracks the mounts that one plugin process serves. When one mount is reloaded,
// OpenBao calls Cleanup only on that mount, but then terminates the shared process.
type mountRegistry struct {
	mu     sync.Mutex
	mounts map[*backend]bool
}

// NewFactory returns a [Factory] for a process that serves several mounts. When one mount is
// cleaned up, the other mounts also flush their in-memory last-seen data, because OpenBao may
// terminate the process next.
func NewFactory() logical.Factory { return newMountRegistry().add }

func newMountRegistry() *mountRegistry { return &mountRegistry{mounts: map[*backend]bool{}} }

func (r *mountRegistry) add(ctx context.Context, config *logical.BackendConfig) (logical.Backend, error) {
	created, err := Factory(ctx, config)
	if err != nil {
		return nil, err
	}
	b := created.(*backend) //nolint:forcetypeassert // Factory always returns a *backend
	b.Clean = func(ctx context.Context) {
		for _, mount := range r.remove(b) {
			mount.flushLastSeen(ctx)
		}
		b.cleanup(ctx)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mounts[b] = true
	return b, nil
}

// remove unregisters b and returns the remaining mounts.
func (r *mountRegistry) remove(b *backend) (others []*backend) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.mounts, b)
	for mount := range r.mounts {
		others = append(others, mount)
	}
	return others
}
