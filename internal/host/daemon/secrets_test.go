// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestReconcilePassRunsWhenKeptSecretsAreDue(t *testing.T) {
	for _, shift := range []time.Duration{0, -time.Hour, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			h := newFakeHost(t)
			h.issuedAt = time.Now().Add(-2 * time.Hour)
			h.keepSecretsUntil = 17 * time.Minute
			h.runDaemon(Daemon{}, func() {
				advanceTime(12 * time.Minute)
				h.shiftClock(shift)
				advanceTime(time.Hour)
			})
			if !slices.Contains(h.passes, h.keepSecretsUntil) {
				t.Errorf("clock shifted by %s: passes at %v", shift, h.passes)
			}
		})
	}
}
