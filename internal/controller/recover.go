// SPDX-License-Identifier: Apache-2.0

package controller

import (
	"context"
	"time"

	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/internal/attestation"
)

// reactivationPolls is the least number of polls between two reactivations of an agent, unless its
// host logs in. It limits the attempts for an agent that the tenant can reach and the verifier cannot.
const reactivationPolls = 5

// mayReactivate reports whether the verifier has given up on the agent of a host with attest.
// Reactivating clears no verdict: the verifier only resumes its polls.
func mayReactivate(h *host) bool {
	return h.Settings != nil && h.Active && h.verified && h.agent.Verdict == probe.VerdictGivenUp && !h.status.NoMTLS
}

// tryReactivate reactivates a host's agent if the host is back.
func (p *poll) tryReactivate(ctx context.Context, h *host) {
	uuid := h.status.UUID
	if !p.isBack(ctx, h) {
		return
	}
	// Reactivating an agent that the verifier polls would start a second polling loop.
	current, err := p.keylime.Verifier.Agent(ctx, uuid)
	if err == nil && current.Verdict != probe.VerdictGivenUp {
		return
	}
	if err == nil {
		err = p.keylime.Verifier.Reactivate(ctx, uuid)
	}
	if err != nil {
		h.setCause(attestation.CauseRefused, err)
		return
	}
	p.mu.Lock()
	p.reactivated[uuid] = time.Now()
	p.mu.Unlock()
	h.status.State = attestation.Pending
	p.noteChange(uuid)
	p.log.Info("reactivated an agent in Keylime's verifier", "host", h.Name, "agent", uuid)
}

// isBack reports whether a host has logged in to OpenBao since it was last attested, or its agent
// responds again. After a network outage, the next login may be most of an hour away.
func (p *poll) isBack(ctx context.Context, h *host) bool {
	p.mu.Lock()
	last := p.reactivated[h.status.UUID]
	p.mu.Unlock()
	if h.LastSeen.After(h.agent.LastAttested) && h.LastSeen.After(last) {
		return true
	}
	if time.Since(last) < reactivationPolls*p.interval() {
		return false
	}
	r, err := p.registrations.read(ctx, p.keylime, h.status.UUID)
	if err != nil || r.identity().ak != h.binding.AK {
		return false
	}
	_, err = p.keylime.quote(ctx, h.binding.Address, r)
	return err == nil
}
