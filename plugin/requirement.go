// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/keylimestate"
)

// attestationRequirement is the stored state of a host's [keylimestate.Requirement]. It is part of
// the host's record, so the login of an attested host reads nothing more.
type attestationRequirement struct {
	keylimestate.Requirement
	Lapse attestationLapse `json:"lapse,omitzero"`
}

// An attestationLapse is a period in which a host is not attested. The zero value means that it is.
type attestationLapse struct {
	Since time.Duration `json:"since"` // attestationClock.Watched at the first poll that found it
	Cause string        `json:"cause"` // at the latest poll; see [keylimestate.Record.WhyUnattested]
}

// attestationClock counts the time during which Keylime was seen to work. Lapses are measured with
// it instead of the wall clock, so an outage neither restricts a host nor frees one.
type attestationClock struct {
	keylimestate.ClockStatus
	Watched time.Duration `json:"watched"`
	At      time.Time     `json:"at"` // time of the last successful poll
}

// getAttestationClock returns the clock, which is zero until a host requires attestation.
func getAttestationClock(ctx context.Context, rd recordReader) (*attestationClock, error) {
	clock, err := get[attestationClock](ctx, rd, keylimeClockKey)
	if clock == nil {
		clock = new(attestationClock)
	}
	return clock, err
}

// startAttestationClock creates the clock unless it exists. Until then, polls do no work for it.
func startAttestationClock(ctx context.Context, s logical.Storage, now time.Time) error {
	clock, err := load[attestationClock](ctx, s, keylimeClockKey)
	if err != nil || clock != nil {
		return err
	}
	return save(ctx, s, keylimeClockKey, attestationClock{At: now.UTC()})
}

// describe returns the state of the requirement. It returns nil if r is nil.
func (r *attestationRequirement) describe(clock *attestationClock) *keylimestate.RequirementStatus {
	if r == nil {
		return nil
	}
	status := &keylimestate.RequirementStatus{Requirement: r.Requirement, Cause: r.Lapse.Cause}
	if r.Lapse.Cause != "" {
		remaining := r.Duration() - (clock.Watched - r.Lapse.Since)
		status.Restricted = remaining <= 0
		status.Remaining = int64(max(0, remaining) / time.Second)
	}
	return status
}

// checkRequirement restricts a host that has been unattested for longer than it may be. Such a host
// can log in with only one role.
func (a *admission) checkRequirement(ctx context.Context, rd recordReader, role string) error {
	r := a.hostRecord.RequireAttestation
	if r == nil || r.Lapse.Cause == "" {
		return nil
	}
	clock, err := getAttestationClock(ctx, rd)
	if err != nil || !r.describe(clock).Restricted {
		return err
	}
	if role != r.Role {
		return attest.Refuse(attest.RuleUnattested, "host %s is restricted to role %s, because %s", a.hostName, r.Role, keylimestate.DescribeUnattested(r.Lapse.Cause))
	}
	a.restriction = r.Lapse.Cause
	return nil
}

// applyRequirements advances the clock after a successful poll, and starts, updates and ends the
// lapses of all hosts. It writes a host's record only if the lapse has changed. recordsMu must be held.
func (b *backend) applyRequirements(ctx context.Context, s logical.Storage, controller attest.TPMID, poll *keylimestate.Poll) error {
	stored, err := getAttestationClock(ctx, b.cachedReader(s))
	if err != nil || stored.At.IsZero() { // no host has ever required attestation
		return err
	}
	hosts, err := b.listAllKeylimeHosts(ctx, s)
	if err != nil {
		return err
	}
	clock := stored.advance(hosts, poll, b.wallClock())

	// Write the clock last. If an earlier write fails, the clock must not restrict a host whose lapse
	// has ended.
	causes := changedCauses(hosts, controller)
	for names := range slices.Chunk(slices.Sorted(maps.Keys(causes)), keylimestate.MaxUpdates) {
		err := b.transact(ctx, s, func(s logical.Storage) error {
			for _, name := range names {
				if err := saveLapse(ctx, s, name, attestationLapse{Since: clock.Watched, Cause: causes[name]}); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	if err := b.saveAbsences(ctx, s, hosts, clock); err != nil {
		return err
	}
	return b.transact(ctx, s, func(s logical.Storage) error { return save(ctx, s, keylimeClockKey, clock) })
}

func (b *backend) listAllKeylimeHosts(ctx context.Context, s logical.Storage) ([]keylimestate.Host, error) {
	fleet, err := keylimestate.ReadFleet(func(after string) (*keylimestate.Fleet, error) {
		page := new(keylimestate.Fleet)
		return page, b.addKeylimeHosts(ctx, s, page, after)
	})
	if err != nil {
		return nil, err
	}
	return fleet.Hosts, nil
}

// advance returns the clock after a successful poll.
func (c *attestationClock) advance(hosts []keylimestate.Host, poll *keylimestate.Poll, now time.Time) *attestationClock {
	next := &attestationClock{ClockStatus: c.statusFor(hosts), Watched: c.Watched, At: now.UTC()}
	if next.Stopped || c.Stopped {
		return next
	}
	elapsed := max(0, now.Sub(c.At))
	if elapsed > maxPollAge(poll) { // an outage counts as a single poll
		elapsed = time.Duration(poll.Interval) * time.Second
	}
	next.Watched += elapsed
	return next
}

// changedCauses returns the new cause of each lapse that has changed, keyed by host name. The cause
// is "" if the lapse has ended.
func changedCauses(hosts []keylimestate.Host, controller attest.TPMID) map[string]string {
	causes := map[string]string{}
	for _, h := range hosts {
		if h.Requirement == nil {
			continue
		}
		cause := h.WhyUnattested()
		// All attestation depends on the certificates of Keylime's servers and of the controller. A
		// TPM that has never logged in cannot be attested yet.
		if h.Server || slices.Contains(h.TPMIDs, controller) || h.ProvenTPMID == "" {
			cause = ""
		}
		if cause != h.Requirement.Cause {
			causes[h.Name] = cause
		}
	}
	return causes
}

// saveLapse stores a host's lapse. If the host already has a lapse, its start stays.
func saveLapse(ctx context.Context, s logical.Storage, name string, lapse attestationLapse) error {
	h, err := load[host](ctx, s, hostPrefix+name)
	if err != nil || h == nil || h.RequireAttestation == nil {
		return err
	}
	switch earlier := h.RequireAttestation.Lapse; {
	case lapse.Cause == "":
		lapse = attestationLapse{}
	case earlier.Cause != "":
		lapse.Since = earlier.Since
	}
	h.RequireAttestation.Lapse = lapse
	return save(ctx, s, hostPrefix+name, h)
}
