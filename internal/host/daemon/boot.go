// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// boot delays the services that are ordered after us, until it reports ready to systemd.
type boot struct {
	mutex      sync.Mutex
	supervisor Supervisor
	log        *slog.Logger
	over       bool
}

// ready lets the services start, for the first reason.
func (b *boot) ready(why string) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	if b.over {
		return
	}
	b.over = true
	b.log.Info("services can start", "cause", why)
	b.supervisor.Ready()
}

// certificatesInPlace reports ready before the first restart, which would otherwise wait for us.
func (b *boot) certificatesInPlace() { b.ready("new certificates are installed") }

// again reports the end of a reload, unless services still wait for the boot.
func (b *boot) again() {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	if b.over {
		b.supervisor.Ready()
	}
}

// holdFor lets the services start after a while in any case. It returns how to cancel that.
func (b *boot) holdFor(ctx context.Context, hold time.Duration) (stop func() bool) {
	if hold <= 0 {
		b.ready("[boot] hold is 0")
	}
	return time.AfterFunc(hold, func() {
		if ctx.Err() == nil {
			b.ready("[boot] hold has elapsed")
		}
	}).Stop
}
