// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"sync"

	"github.com/openbao/openbao/sdk/v2/logical"
)

// siblings are the mounts that one process serves. When one of them is reloaded,
// OpenBao has that one alone clean up, and then ends the process of all.
type siblings struct {
	mu     sync.Mutex
	mounts map[*backend]bool
}

// NewFactory is [Factory] for the mounts of one process: the end of one writes down
// what the others, too, have only in memory.
func NewFactory() logical.Factory { return newSiblings().add }

func newSiblings() *siblings { return &siblings{mounts: map[*backend]bool{}} }

func (s *siblings) add(ctx context.Context, config *logical.BackendConfig) (logical.Backend, error) {
	made, err := Factory(ctx, config)
	if err != nil {
		return nil, err
	}
	b := made.(*backend) //nolint:forcetypeassert // Factory makes no other
	b.Clean = func(ctx context.Context) {
		for _, mount := range s.leave(b) {
			mount.writeSeen(ctx)
		}
		b.clean(ctx)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mounts[b] = true
	return b, nil
}

// leave takes a mount out and gives the others.
func (s *siblings) leave(b *backend) (others []*backend) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mounts, b)
	for mount := range s.mounts {
		others = append(others, mount)
	}
	return others
}
