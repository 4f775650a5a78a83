// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// Hundreds of concurrent writers must share transactions. Each writer gets only its own error, and
// one failing writer does not affect the others.
func TestBatchWriterConcurrentWrites(t *testing.T) {
	s := testStorages(t)["transactional"]
	var transactions atomic.Int64
	unblock := make(chan struct{})
	w := &batchWriter{transact: func(ctx context.Context, s logical.Storage, fn func(logical.Storage) error) error {
		if transactions.Add(1) == 1 {
			<-unblock
		}
		return logical.WithTransaction(ctx, s, fn)
	}}
	const logins, failingLogin = 300, 217
	var wg sync.WaitGroup
	for i := range logins {
		wg.Go(func() {
			err := w.submit(s, []writeFunc{
				func(ctx context.Context, s logical.Storage) error { return save(ctx, s, fmt.Sprintf("a/%d", i), i) },
				func(ctx context.Context, s logical.Storage) error {
					if i == failingLogin {
						return errInjected
					}
					return save(ctx, s, fmt.Sprintf("b/%d", i), i)
				},
			})
			if (i == failingLogin) != errors.Is(err, errInjected) {
				t.Errorf("login %d: %v", i, err)
			}
		})
	}
	close(unblock)
	wg.Wait()
	for i := range logins {
		for _, prefix := range []string{"a", "b"} {
			entry, err := s.Get(t.Context(), fmt.Sprintf("%s/%d", prefix, i))
			must.OK(t, err)
			if (entry != nil) != (i != failingLogin) {
				t.Errorf("%s/%d stored: %v", prefix, i, entry != nil)
			}
		}
	}
	if n := transactions.Load(); n >= logins {
		t.Errorf("%d transactions for %d logins", n, logins)
	}
	wait.For(t, time.Minute, "the batch writer to stop", func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return !w.running
	})
}

// A transaction that panics, times out or fails must return an error to every waiter, without
// crashing the process.
func TestBatchWriterReportsFailureToAllWaiters(t *testing.T) {
	timeoutErr := errors.Join(context.DeadlineExceeded, errInjected)
	for name, tc := range map[string]struct {
		fail      func() error
		wantCalls int
	}{
		"panic":    {func() error { panic("disk on fire") }, 3}, // one call for the batch, then one per request
		"timeout":  {func() error { return timeoutErr }, 1},     // a timeout is not retried
		"storage":  {func() error { return errInjected }, 3},
		"conflict": {func() error { return errors.New("transaction commit failed") }, 3},
	} {
		t.Run(name, func(t *testing.T) {
			wantCalls := 0
			w := &batchWriter{transact: func(context.Context, logical.Storage, func(logical.Storage) error) error {
				wantCalls++
				return tc.fail()
			}}
			requests := []*writeRequest{{done: make(chan error, 1)}, {done: make(chan error, 1)}}
			w.queue = requests
			w.running = true
			w.run()
			for _, req := range requests {
				if err := <-req.done; err == nil || strings.Contains(err.Error(), "nil pointer") {
					t.Errorf("waiter got error %v", err)
				}
			}
			if wantCalls != tc.wantCalls {
				t.Errorf("%d writes, want %d", wantCalls, tc.wantCalls)
			}
		})
	}
}
