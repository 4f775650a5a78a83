// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// bootGate controls when the daemon first reports readiness to systemd. Services that are ordered
// after omen-agent do not start until then.
type bootGate struct {
	mu         sync.Mutex
	supervisor Supervisor
	log        *slog.Logger
	released   bool
}

// release reports readiness and logs the cause. Only the first call has an effect.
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

// onCertificatesInstalled reports readiness before a renewal restarts any service. Otherwise the
// restart would block, because systemd delays it until omen-agent is ready.
func (b *bootGate) onCertificatesInstalled() { b.release("new certificates are installed") }

// finishReload reports readiness again after a configuration reload. It does nothing if the gate
// has not been released yet.
func (b *bootGate) finishReload() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.released {
		b.supervisor.Ready()
	}
}

// releaseAfter releases the gate when timeout elapses, even without certificates. The returned
// function stops the timer.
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
