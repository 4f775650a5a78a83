// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
)

func TestThrowawayStartsServicesAndShortensRetries(t *testing.T) {
	bootRefusal := func(time.Time) error { return &bao.Error{Kind: bao.KindRefused, Rule: attest.RuleBootPolicy} }
	for name, tc := range map[string]struct {
		renewResult func(time.Time) error
		maxInterval time.Duration
	}{
		"unreachable":  {unreachableError, maxExpiredInterval},
		"boot refused": {bootRefusal, minAttemptInterval},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newFakeHost(t)
				h.issuedAt = time.Now().Add(-time.Hour)
				h.lacksKey = true
				h.earlyCause = "the key is lost"
				h.renewResult = tc.renewResult
				h.runDaemon(Daemon{BootHold: 90 * time.Second}, func() {
					advanceTime(time.Second)
					if got := h.supervisorLog(); got != "ready" {
						t.Errorf("the services still wait: %q", got)
					}
					advanceTime(3 * time.Hour)
				})
				if want := int(3 * time.Hour / tc.maxInterval); len(h.attempts) < want {
					t.Errorf("%d attempts, want at least %d", len(h.attempts), want)
				}
			})
		})
	}
}
