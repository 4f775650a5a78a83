// SPDX-License-Identifier: Apache-2.0

package controller

import (
	"errors"
	"fmt"
	"regexp"
	"slices"

	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/termsafe"
)

// hostState is one host during a poll. The embedded record is as OpenBao stored it before the poll.
type hostState struct {
	keylimestate.Host

	registeredUUIDs []string           // the UUIDs that its TPM has registered
	agent           *probe.AgentStatus // its agent in the verifier; nil if there is none
	verified        bool               // the agent is known to belong to the host's TPM
	resetPending    bool               // an operator has asked for a reset, which is yet to be done

	// The new record.
	binding *keylimestate.Binding
	status  keylimestate.Status
}

// setCause explains the host's state.
func (h *hostState) setCause(cause keylimestate.Cause, err error) {
	h.status.Cause = cause
	h.status.Detail = normalizeErrorText(err.Error())
}

// localEndpoint matches the source address and port in a network error.
var localEndpoint = regexp.MustCompile(`\S+:\d+->`)

// normalizeErrorText bounds a text, and removes what differs between two occurrences of the same error.
func normalizeErrorText(text string) string {
	return termsafe.Short(localEndpoint.ReplaceAllString(text, ""), keylimestate.MaxText)
}

func (h *hostState) update() keylimestate.Update {
	return keylimestate.Update{Host: h.Name, Binding: h.binding, Status: h.status}
}

// changed reports whether the new record differs from the one in OpenBao.
func (h *hostState) changed() bool {
	if h.binding == nil || h.Binding == nil {
		return h.status != h.Status || h.binding != h.Binding
	}
	return h.status != h.Status || *h.binding != *h.Binding
}

func (h *hostState) needsAdd() bool {
	return keylimestate.Record{Settings: h.Settings, Binding: h.binding}.NeedsAdd()
}

var stateByVerdict = map[probe.Verdict]keylimestate.State{
	probe.VerdictAttested:    keylimestate.Attested,
	probe.VerdictPending:     keylimestate.Pending,
	probe.VerdictTerminating: keylimestate.Pending,
	probe.VerdictFailed:      keylimestate.Failing,
	probe.VerdictRetrying:    keylimestate.Unreachable,
	probe.VerdictGivenUp:     keylimestate.GivenUp,
	probe.VerdictTimedOut:    keylimestate.TimedOut,
	probe.VerdictUnknown:     keylimestate.Unknown,
}

// observe works out a host's binding and status from what the poll has read. It sends no request.
func (p *poll) observe(stored keylimestate.Host) *hostState {
	h := &hostState{Host: stored, binding: stored.Binding}
	for _, id := range h.TPMIDs {
		h.registeredUUIDs = append(h.registeredUUIDs, p.uuidsByTPM[id]...)
	}
	uuid := p.findAgent(h)
	if uuid == "" {
		p.observeAbsent(h)
	} else {
		p.observeAgent(h, uuid)
	}
	h.resetPending = h.needsAdd() && h.Settings.Reset
	others := slices.DeleteFunc(slices.Clone(h.registeredUUIDs), func(other string) bool { return other == h.status.UUID })
	if len(others) > 0 && h.status.State != keylimestate.Deleted {
		h.status.Extra = others[0]
		if h.status.State != keylimestate.Failing {
			h.status.State = keylimestate.Duplicate
		}
	}
	return h
}

// findAgent returns the UUID of the host's agent in the verifier, or "" if it has none. The agent
// that the host is bound to comes first, so that a host cannot shed a verdict by registering again.
func (p *poll) findAgent(h *hostState) string {
	candidates := h.registeredUUIDs
	if h.Binding != nil {
		candidates = slices.Concat([]string{h.Binding.UUID}, candidates)
	}
	for _, uuid := range candidates {
		if _, exists := p.agents[uuid]; exists && !p.belongsToOtherTPM(h, uuid) {
			return uuid
		}
	}
	return ""
}

// belongsToOtherTPM reports whether the verifier has an agent that is, or last was, bound to another TPM.
func (p *poll) belongsToOtherTPM(h *hostState, uuid string) bool {
	binding, ok := p.bindings[uuid]
	if !ok {
		binding, ok = p.storedBindings[uuid]
	}
	_, exists := p.agents[uuid]
	return exists && ok && !slices.Contains(h.TPMIDs, binding.TPMID)
}

func (p *poll) observeAgent(h *hostState, uuid string) {
	agent := p.agents[uuid]
	h.agent = &agent
	h.status = keylimestate.Status{Agent: p.describe(uuid, h.Status.Agent), State: stateByVerdict[agent.Verdict]}
	if agent.Verdict == probe.VerdictFailed || agent.Verdict == probe.VerdictUnknown { // other reasons change with each poll
		h.status.Reason = normalizeErrorText(agent.Reason)
	}
	if registered, _ := p.registrations.get(uuid); h.status.NoMTLS && !registered.mtlsSince.IsZero() && h.status.State == keylimestate.Attested {
		h.status.State = keylimestate.Unreachable // the verifier takes a minute to notice
	}
	binding, ok := p.bindings[uuid]
	if !ok {
		p.observeUnverified(h, uuid)
		return
	}
	h.verified = true
	if h.Binding != nil {
		binding.Revision = h.Binding.Revision
		binding.Kept = h.Binding.Kept
	}
	// The controller may have stopped between adding the agent and reporting that.
	if h.Settings != nil && binding.Managed && markerOf(agent).Revision == h.Settings.Revision {
		binding.Revision = h.Settings.Revision
	}
	h.binding = &binding
	if registered, ok := p.registrations.get(uuid); ok && registered.tpm == binding.TPMID && registered.ak != binding.AK {
		h.setCause(keylimestate.CauseNewAK, errNewAK)
	}
}

var errNewAK = errors.New("the agent has registered a new attestation key")

// observeUnverified does not let a host count as attested by an agent that may be another machine.
func (p *poll) observeUnverified(h *hostState, uuid string) {
	err := p.proofErrs[uuid]
	if err == nil && h.Status.Cause == keylimestate.CauseUnverified { // the agent had no turn in this poll
		err = errors.New(h.Status.Detail)
	}
	if err != nil {
		h.setCause(keylimestate.CauseUnverified, err)
	}
	if h.status.State != keylimestate.Attested {
		return
	}
	h.status.State = keylimestate.Pending
	if err != nil {
		h.status.State = keylimestate.Unknown
	}
}

// observeAbsent is for a host that has no agent in the verifier.
func (p *poll) observeAbsent(h *hostState) {
	if len(h.registeredUUIDs) > 0 {
		h.status.UUID = h.registeredUUIDs[0]
	}
	wasDeleted := h.Status.State == keylimestate.Deleted && h.Settings != nil && !h.Settings.Reset
	switch {
	case p.belongsToOtherTPM(h, h.status.UUID):
		h.status.State = keylimestate.NotAdded
		h.setCause(keylimestate.CauseUUIDTaken, fmt.Errorf("the verifier has another machine under the UUID %s", h.status.UUID))
	case len(h.registeredUUIDs) == 0 && !p.registrationsComplete:
		h.status.State = keylimestate.Pending
	case h.Settings != nil && (!h.needsAdd() || wasDeleted):
		h.status.State = keylimestate.Deleted
	case len(h.registeredUUIDs) == 0:
		h.status.State = keylimestate.Missing
	default:
		h.status.State = keylimestate.NotAdded
	}
}

// describe returns what an operator needs to know of an agent. earlier is its last description.
func (p *poll) describe(uuid string, earlier keylimestate.Agent) keylimestate.Agent {
	agent, added := p.agents[uuid]
	described := keylimestate.Agent{UUID: uuid, Added: added, Failing: agent.Verdict == probe.VerdictFailed, Push: agent.Push}
	if keylimestate.ValidAddress(agent.IP) {
		described.Address = agent.IP
	}
	if !added || markerOf(agent).Keys != "" {
		return described
	}
	// The verifier's own flag misses a policy without a generator, and the mask may be unreadable.
	described.HasRuntimePolicy = agent.HasRuntimePolicy
	if policy, err := parseTPMPolicy(agent.TPMPolicy); err == nil {
		described.HasRuntimePolicy = agent.HasRuntimePolicy || policy.usesIMA()
		described.TPMPolicy = policy.allowedValues()
	}
	described.HasBootPolicy = agent.HasBootPolicy
	// The verifier does not say whether it uses mTLS for an agent. It does not if it has polled an
	// agent that runs without mTLS, until it attests that agent with mTLS on.
	registered, _ := p.registrations.get(uuid)
	hadNoMTLS := earlier.UUID == uuid && earlier.NoMTLS
	switchedToMTLS := agent.Verdict == probe.VerdictAttested && !registered.mtlsSince.IsZero() && agent.LastAttested.After(registered.mtlsSince)
	described.NoMTLS = !agent.Push && (registered.noMTLS || hadNoMTLS && !switchedToMTLS)
	return described
}
