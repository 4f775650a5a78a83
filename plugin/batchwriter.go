// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"errors"
	"sync"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
)

// maxBatchSize is the maximum number of write requests in one transaction.
const maxBatchSize = 64

// batchWriter combines the writes of concurrent requests into shared transactions. This matters
// after a power outage, when ten thousand hosts each have a new boot to record. With one
// transaction per host, storage writes would dominate the login time.
type batchWriter struct {
	transact func(context.Context, logical.Storage, func(logical.Storage) error) error

	mu      sync.Mutex
	running bool
	queue   []*writeRequest
}

// writeRequest holds the writes of one call to submit.
type writeRequest struct {
	storage logical.Storage
	writes  []writeFunc
	done    chan error
}

// submit queues the writes and blocks until they are committed or have failed. It takes no context,
// because the caller must hold its locks until the writes finish, even if the client has
// disconnected.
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

// run commits batches until the queue is empty.
func (w *batchWriter) run() {
	for batch := w.nextBatch(); batch != nil; batch = w.nextBatch() {
		err := w.commit(batch...)
		for _, req := range batch {
			if err == nil || len(batch) == 1 || errors.Is(err, context.DeadlineExceeded) {
				req.done <- err
			} else {
				// Retry separately, so that one bad request does not fail the others.
				req.done <- w.commit(req)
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

// commit performs the writes of batch in one transaction. It turns a panic into an error, because
// it runs on its own goroutine, where a panic would crash the process.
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
