// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"slices"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest/quarantine"
	"funlab.casa/omen/internal/shared/keylimestate"
)

// quarantineLimiter limits the rate at which hosts can quarantine each other. It is persisted, so
// that neither a restart nor a compromised host can bypass it.
type quarantineLimiter struct {
	Done    []time.Time `json:"done"`             // times of the quarantines in the last hour
	Refused time.Time   `json:"refused,omitzero"` // when the limit was last exceeded
}

func loadQuarantineLimiter(ctx context.Context, s logical.Storage) (*quarantineLimiter, error) {
	limiter, err := load[quarantineLimiter](ctx, s, quarantinesKey)
	if limiter == nil {
		limiter = new(quarantineLimiter)
	}
	return limiter, err
}

// describe forgets the quarantines that are older than an hour, and returns the state of the limit.
func (limiter *quarantineLimiter) describe(now time.Time) *keylimestate.QuarantineLimit {
	limiter.Done = slices.DeleteFunc(limiter.Done, func(at time.Time) bool { return now.Sub(at) >= time.Hour })
	limit := &keylimestate.QuarantineLimit{Remaining: max(0, quarantine.PerHour-len(limiter.Done))}
	if until := limiter.Refused.Add(time.Hour); until.After(now) {
		limit.SuspendedUntil = until
	}
	return limit
}

// allow records a quarantine request and reports whether it is within the rate limit. Each rejected
// request blocks further quarantines for another hour. Without that extension, a bad Keylime policy
// would eventually quarantine the whole fleet, three hosts per hour.
func (limiter *quarantineLimiter) allow(now time.Time) bool {
	if limit := limiter.describe(now); limit.Remaining == 0 || limit.IsSuspended() {
		limiter.Refused = now
		return false
	}
	limiter.Done = append(limiter.Done, now)
	return true
}

// suspendQuarantines has the same effect as a request over the limit.
func suspendQuarantines(ctx context.Context, s logical.Storage, now time.Time) error {
	limiter, err := loadQuarantineLimiter(ctx, s)
	if err != nil {
		return err
	}
	limiter.Refused = now.UTC()
	return save(ctx, s, quarantinesKey, limiter)
}
