// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"slices"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/keylimestate"
)

const (
	// longAbsence is the time on the clock after which an unattested host without a requirement is no
	// longer evidence of a common cause.
	longAbsence = 2 * time.Hour

	// maxClockNames limits the names in the clock's record, which every poll writes.
	maxClockNames = 10
)

// statusFor stops the clock if so many hosts are unattested that a bad policy or a faulty verifier is
// the likely cause. It counts the active hosts that should be attested, except those that are long gone.
func (c *attestationClock) statusFor(hosts []keylimestate.Host) keylimestate.ClockStatus {
	var unattested []string
	var total int
	var isRequired bool
	for _, h := range hosts {
		isRequired = isRequired || h.Requirement != nil
		if !h.Active || !shouldBeAttested(h) || c.isLongGone(h) {
			continue
		}
		total++
		if isAbsent(h) {
			unattested = append(unattested, h.Name)
		}
	}
	count := len(unattested)
	if isRequired && count > keylimestate.MaxUnattestedHosts && 2*count > total {
		return keylimestate.ClockStatus{Stopped: true, Unattested: count, Hosts: total, Names: unattested[:min(count, maxClockNames)]}
	}
	return keylimestate.ClockStatus{}
}

// shouldBeAttested reports whether a host has joined, and Omen adds it to the verifier.
func shouldBeAttested(h keylimestate.Host) bool { return h.Settings != nil && h.ProvenTPMID != "" }

func isAbsent(h keylimestate.Host) bool { return shouldBeAttested(h) && h.WhyUnattested() != "" }

func (c *attestationClock) isLongGone(h keylimestate.Host) bool {
	switch {
	case !isAbsent(h):
		return false
	case h.Requirement != nil:
		return h.Requirement.Restricted
	}
	return h.UnattestedSince != nil && c.Watched-*h.UnattestedSince >= longAbsence
}

// saveAbsences updates [keylimestate.Record.UnattestedSince] of the hosts that have left or returned. It
// includes hosts with a requirement, because an operator may delete that during the absence.
func (b *backend) saveAbsences(ctx context.Context, s logical.Storage, hosts []keylimestate.Host, clock *attestationClock) error {
	var changed []keylimestate.Host
	for _, h := range hosts {
		if wasAbsent := h.UnattestedSince != nil; wasAbsent != isAbsent(h) {
			changed = append(changed, h)
		}
	}
	for batch := range slices.Chunk(changed, keylimestate.MaxUpdates) {
		err := b.transact(ctx, s, func(s logical.Storage) error {
			for _, h := range batch {
				if err := saveAbsence(ctx, s, h, clock); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func saveAbsence(ctx context.Context, s logical.Storage, h keylimestate.Host, clock *attestationClock) error {
	return editKeylimeRecord(ctx, s, h.Name, func(record *keylimestate.Record) {
		record.UnattestedSince = nil
		if isAbsent(h) {
			record.UnattestedSince = new(clock.Watched)
		}
	})
}
