// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"sync"
	"time"

	"funlab.casa/omen/attest"
)

// There is a backlog if backlogHosts hosts log in within backlogPeriod, each with a challenge that is
// older than lateLoginAge. A standby forwards its queue in no fixed order, so some logins wait several
// times as long as most. The age must therefore be well below a challenge's lifetime.
const (
	lateLoginAge  = 10 * time.Second
	backlogHosts  = 32
	backlogPeriod = 2 * time.Second
)

// backlogDetector notices that logins are queued before they reach the plugin, as on the way from a
// standby. The limiter cannot give those logins priority. Without the detector, the benchmark's
// herd of 10,000 hosts takes about twice as long.
//
// It counts only accepted logins, and each TPM only once. Neither anonymous clients nor a few slow
// or compromised hosts can therefore feign a backlog. All times are those of [challengeSealer].
type backlogDetector struct {
	mu        sync.Mutex
	lateTPMs  map[attest.TPMID]bool // of the current period
	periodEnd time.Duration
	until     time.Duration // when the backlog counts as over
}

func (d *backlogDetector) recordLogin(id attest.TPMID, issuedAt, now time.Duration) {
	if now-issuedAt < lateLoginAge {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if now >= d.periodEnd {
		d.lateTPMs = map[attest.TPMID]bool{}
		d.periodEnd = now + backlogPeriod
	}
	d.lateTPMs[id] = true
	if len(d.lateTPMs) >= backlogHosts {
		d.until = now + backlogPeriod
	}
}

func (d *backlogDetector) hasBacklog(now time.Duration) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return now < d.until
}
