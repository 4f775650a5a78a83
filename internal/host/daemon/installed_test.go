// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestShortCertificateFromCommandIsRenewedInTime(t *testing.T) {
	for name, backoff := range map[string]time.Duration{"idle": 0, "backing off": time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			h := newFakeHost(t)
			h.issuedAt = time.Now()
			installed := make(chan struct{}, 1)
			h.runDaemon(Daemon{Installed: installed, notBefore: backoff}, func() {
				h.withLock(func() { h.lifetime = 5 * time.Minute })
				installed <- struct{}{}
				advanceTime(4 * time.Minute)
			})
			if len(h.attempts) != 1 || strings.Contains(h.supervisorLog(), "reloading") {
				t.Errorf("%s: %d attempts, notifications: %s", name, len(h.attempts), h.supervisorLog())
			}
		})
	}
}
