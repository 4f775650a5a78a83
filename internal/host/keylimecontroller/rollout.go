// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"funlab.casa/omen/internal/shared/keylimestate"
)

// A rollout gives each new runtime policy to one host first. The other hosts keep their current
// policy until a host has passed the new one. Each poll derives the rollout from the hosts' states.
type rollout struct {
	mu     sync.Mutex
	passed map[string]bool  // policies under which a host that measures programs is attested
	held   map[string]error // for each policy that is on trial, why other hosts have to wait
}

func (p *poll) newRollout() *rollout {
	r := &rollout{passed: map[string]bool{}, held: map[string]error{}}
	for _, name := range slices.Sorted(maps.Keys(p.hosts)) {
		s := p.hosts[name].status
		switch {
		case s.Policy == "":
		case s.State == keylimestate.Attested && s.IMA == keylimestate.IMAHasPrograms:
			r.passed[s.Policy] = true
		case s.State == keylimestate.Failing:
			r.held[s.Policy] = blockedErrorf(keylimestate.CauseRollout, "the rollout of the policy %q has stopped, because %s fails it", s.Policy, name)
		case s.State == keylimestate.Pending && r.held[s.Policy] == nil && time.Since(p.lapses.since(name)) < trialTimeout:
			r.held[s.Policy] = onTrialError(s.Policy, name)
		}
	}
	return r
}

// trialTimeout limits how long a host without a verdict, which may be switched off, holds up the others.
const trialTimeout = 10 * time.Minute

func onTrialError(policy, host string) error {
	return blockedErrorf(keylimestate.CauseRollout, "the policy %q is being tried on %s first", policy, host)
}

// admit returns an error if the host has to wait before it gets policy. Otherwise the host becomes
// the policy's trial host, if the policy needs one.
func (r *rollout) admit(h *hostState, policy string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	isNew := policy != "" && policy == h.Settings.Policy && policy != h.status.Policy
	if !isNew || r.passed[policy] {
		return nil
	}
	if err := r.held[policy]; err != nil {
		return err
	}
	r.held[policy] = onTrialError(policy, h.Name)
	return nil
}

// isHeldBack reports whether err means that a host has to wait for its new policy.
func isHeldBack(err error) bool {
	blocked, _ := errors.AsType[blockedError](err)
	return blocked.cause == keylimestate.CauseRollout || blocked.cause == keylimestate.CauseNoPolicy
}

// canKeepPolicy reports whether the controller can add a host's agent with the runtime policy that it
// had. An unknown policy must not turn into no policy.
func (p *poll) canKeepPolicy(h *hostState) bool {
	switch {
	case h.binding == nil || !h.binding.Managed:
		return false
	case h.getsOwnPolicy():
		return false
	case h.status.Policy != "":
		return p.checkRuntimePolicy(h.status.Policy) == nil
	}
	return h.status.Checks == keylimestate.ChecksIdentity || h.status.Checks == keylimestate.ChecksBoot
}
