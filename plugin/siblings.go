// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"sync"

	"github.com/openbao/openbao/sdk/v2/logical"
)

// mountRegistry are the mounts that one process serves. When one of them is reloaded,
// OpenBao has that one alone clean up, and then ends the process of all.
type mountRegistry struct {
	mu     sync.Mutex
	mounts map[*backend]bool
}

// NewFactory is [Factory] for the mounts of one process: the end of one writes down
// what the others, too, have only in memory.
func NewFactory() logical.Factory { return newMountRegistry().add }

func newMountRegistry() *mountRegistry { return &mountRegistry{mounts: map[*backend]bool{}} }

func (r *mountRegistry) add(ctx context.Context, config *logical.BackendConfig) (logical.Backend, error) {
	created, err := Factory(ctx, config)
	if err != nil {
		return nil, err
	}
	b := created.(*backend) //nolint:forcetypeassert // Factory makes no other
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

// remove takes a mount out and gives the others.
func (r *mountRegistry) remove(b *backend) (others []*backend) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.mounts, b)
	for mount := range r.mounts {
		others = append(others, mount)
	}
	return others
}
