// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"errors"
	"sync"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
)

// maxBatchSize is how many logins' writes go into one transaction.
const maxBatchSize = 64

// batchWriter writes what logins have learnt of different TPMs in common transactions:
// after a power cut ten thousand hosts each have a new boot to record, and a
// transaction for each would take longer than all the rest of their logins.
type batchWriter struct {
	transact func(context.Context, logical.Storage, func(logical.Storage) error) error

	mu      sync.Mutex
	running bool
	queue   []*writeRequest
}

// writeRequest is what one login wants written.
type writeRequest struct {
	storage logical.Storage
	writes  []writeFunc
	done    chan error
}

// submit returns when the writes are stored, or are known not to be. It waits also for
// a host that has gone: the caller's locks must hold until then.
func (w *batchWriter) submit(s logical.Storage, writes []writeFunc) error {
	req := &writeRequest{storage: s, writes: writes, done: make(chan error, 1)}
	w.mu.Lock()
	w.queue = append(w.queue, req)
	if !w.running {
		w.running = true
		go w.run()
	}
	w.mu.Unlock()
	return <-req.done
}

// run writes group after group until nobody waits.
func (w *batchWriter) run() {
	for batch := w.nextBatch(); batch != nil; batch = w.nextBatch() {
		err := w.commit(batch...)
		for _, req := range batch {
			if err == nil || len(batch) == 1 || errors.Is(err, context.DeadlineExceeded) {
				req.done <- err
			} else {
				req.done <- w.commit(req) // not for another's fault
			}
		}
	}
}

func (w *batchWriter) nextBatch() []*writeRequest {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := min(len(w.queue), maxBatchSize)
	if n == 0 {
		w.running = false
		return nil
	}
	batch := w.queue[:n:n]
	w.queue = w.queue[n:]
	return batch
}

// commit turns a panic into an error: nothing above it would stop it.
func (w *batchWriter) commit(batch ...*writeRequest) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = attest.Refuse(attest.RuleInternal, "panic: %v", p)
		}
	}()
	return w.transact(context.Background(), batch[0].storage, func(s logical.Storage) error {
		for _, req := range batch {
			for _, write := range req.writes {
				if err := write(context.Background(), s); err != nil {
					return err
				}
			}
		}
		return nil
	})
}
