// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// bootGate delays the services that are ordered after us, until it reports ready to systemd.
type bootGate struct {
	mu         sync.Mutex
	supervisor Supervisor
	log        *slog.Logger
	released   bool
}

// release lets the services start, for the first reason.
func (b *bootGate) release(cause string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.released {
		return
	}
	b.released = true
	b.log.Info("services can start", "cause", cause)
	b.supervisor.Ready()
}

// onCertificatesInstalled reports ready before the first restart, which would otherwise wait for us.
func (b *bootGate) onCertificatesInstalled() { b.release("new certificates are installed") }

// finishReload reports the end of a reload, unless services still wait for the boot.
func (b *bootGate) finishReload() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.released {
		b.supervisor.Ready()
	}
}

// releaseAfter lets the services start after a while in any case. It returns how to cancel that.
func (b *bootGate) releaseAfter(ctx context.Context, timeout time.Duration) (stop func() bool) {
	if timeout <= 0 {
		b.release("[boot] hold is 0")
	}
	return time.AfterFunc(timeout, func() {
		if ctx.Err() == nil {
			b.release("[boot] hold has elapsed")
		}
	}).Stop
}
