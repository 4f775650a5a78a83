// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/lists"
)

// DefaultAttestationLimit is the limit of require_attestation = true. It covers the hour for which a
// TPM's clock can be unsafe after a power cut.
const DefaultAttestationLimit = 2 * time.Hour

// Runs reports whether the file lists the given program, such as "verifier", for the host.
func (h *Host) Runs(programName string) bool {
	return slices.ContainsFunc(h.Programs, func(p Program) bool { return p.Name == programName })
}

// KeylimeAddress returns the address at which other hosts reach one of this host's Keylime
// services. That is h.Address if it is set, and otherwise the first name listed for the program. It
// returns "" if the host has neither.
func (h *Host) KeylimeAddress(programName string) string {
	if h.Address != "" {
		return h.Address
	}
	for _, p := range h.Programs {
		if p.Name == programName && len(p.Names) > 0 {
			return p.Names[0]
		}
	}
	return ""
}

// Controller returns the host that polls Keylime, or nil if no host has a tenant certificate. Among
// the tenant hosts, it prefers one with quarantine = true, and then one that also runs the
// verifier.
func (f *Fleet) Controller() *Host {
	tenants := f.HostsRunning("tenant")
	if len(tenants) == 0 {
		return nil
	}
	if i := slices.IndexFunc(tenants, func(h *Host) bool { return h.Quarantine == On }); i >= 0 {
		return tenants[i]
	}
	if i := slices.IndexFunc(tenants, func(h *Host) bool { return h.Runs("verifier") }); i >= 0 {
		return tenants[i]
	}
	return tenants[0]
}

// HostsRunning returns the hosts that list the given program, sorted by name.
func (f *Fleet) HostsRunning(programName string) []*Host {
	return lists.Filter(f.Hosts, func(h *Host) bool { return h.Runs(programName) })
}

// AttestedHosts returns the hosts for which the "attest" key is enabled, sorted by name.
func (f *Fleet) AttestedHosts() []*Host {
	return lists.Filter(f.Hosts, func(h *Host) bool { return h.Attest == On })
}

// parseKeylimeSetting parses one of the keys about the host's Keylime agent.
func (h *Host) parseKeylimeSetting(key string, v value) *badValue {
	text, isString := v.asString()
	switch key {
	case "attest":
		h.Attest = v.asSwitch()
		h.Policy = ""
		if isString && keylimestate.ValidPolicyName(text) {
			h.Attest = On
			h.Policy = text
		}
		if h.Attest == Unset {
			return &badValue{"invalid value for attest", `use true, false or the name of a runtime policy, such as "base" (up to 80 letters, digits, dots, hyphens and underscores)`}
		}
		return nil
	case "attest_programs":
		h.AttestPrograms = v.asSwitch() == On
		if v.asSwitch() == Unset {
			return &badValue{"invalid value for attest_programs", "use true or false"}
		}
		return nil
	case "require_attestation":
		h.RequireAttestation = v.asSwitch()
		h.AttestationLimit = DefaultAttestationLimit
		if limit := ParseDuration(text); isString && limit > 0 && limit <= MaxTTL && limit%time.Second == 0 {
			h.RequireAttestation = On
			h.AttestationLimit = limit
		}
		if h.RequireAttestation == Unset {
			return &badValue{"invalid value for require_attestation", `use true, false or a duration of up to 90d, such as "6h"`}
		}
		return nil
	case "agent_version":
		if err := program.CheckAgentVersion(text); err != nil {
			return &badValue{err.Error(), program.AgentVersionHint}
		}
		h.AgentVersion = text
		return nil
	default:
		h.PushAgent = v.asSwitch() == On
		if v.asSwitch() == Unset {
			return &badValue{"invalid value for push_agent", "use true or false"}
		}
		return nil
	}
}

// checkKeylimeAgent validates the Keylime keys in the host's own table, and clears inherited
// settings that do not apply to the host.
func (p *parser) checkKeylimeAgent(h *Host, table map[string]value) {
	hasPullAgent := h.Runs("agent")
	if h.PushAgent && hasPullAgent {
		p.Add(h.LineOf("push_agent"), "keep agent for pull mode, or push_agent for push mode", "%s has both agent and push_agent", h.Name)
	}
	for _, client := range []string{"verifier", "tenant"} {
		if h.PushAgent && h.Runs(client) {
			p.Add(h.LineOf("push_agent"), "run the push agent and the "+client+" on different hosts",
				"push_agent cannot be combined with %s, because Keylime treats the holder of a client certificate as an administrator", client)
		}
	}
	if !hasPullAgent && !h.PushAgent {
		if _, ok := table["attest"]; ok && h.Attest == On {
			p.Add(h.LineOf("attest"), `add agent = ["NAME"] for pull mode, or push_agent = true for push mode`, "%s has attest but no Keylime agent", h.Name)
		}
		h.Attest = Unset
		h.Policy = ""
	}
	p.checkAttestPrograms(h, table)
	if h.RequireAttestation == On && h.Attest != On {
		if _, ok := table["require_attestation"]; ok {
			p.Add(h.LineOf("require_attestation"), "set attest for the host, or remove require_attestation", "%s has require_attestation but not attest", h.Name)
		}
		h.RequireAttestation = Unset
	}
	if !hasPullAgent {
		if _, ok := table["agent_version"]; ok {
			p.Add(h.LineOf("agent_version"), "remove it, because only a pull agent needs it", "%s has agent_version but no agent", h.Name)
		}
		h.AgentVersion = ""
	}
}

// checkAttestation validates the fleet-wide requirements of the "attest" key, such as having
// exactly one verifier and one registrar.
func (p *parser) checkAttestation() {
	attested := p.fleet.AttestedHosts()
	if len(attested) == 0 {
		return
	}
	line := attested[0].LineOf("attest")
	for _, programName := range []string{"verifier", "registrar", "tenant"} {
		switch hosts := p.fleet.HostsRunning(programName); {
		case len(hosts) == 0:
			p.Add(line, "add "+programName+` = ["NAME"] to the host that runs Keylime's `+programName, "attest needs a host with %s", programName)
		case len(hosts) > 1 && programName != "tenant":
			p.Add(hosts[1].LineOf(programName), "use one fleet file for each Keylime deployment", "attest needs exactly one %s, but it is listed for %s", programName, hostNames(hosts))
		}
	}
	p.checkSingleMode(attested)
	p.checkAgentAddresses(attested)
}

// checkSingleMode rejects a fleet that uses attestation and mixes pull and push agents, because a
// verifier runs in only one mode.
func (p *parser) checkSingleMode(attested []*Host) {
	first := attested[0]
	for _, h := range p.fleet.Hosts {
		pull, push, key := h, first, "agent"
		if !first.PushAgent {
			pull, push, key = first, h, "push_agent"
		}
		if pull.Runs("agent") && push.PushAgent {
			p.Add(h.LineOf(key), "use agent on all hosts, or push_agent on all hosts",
				"%s has a pull agent and %s a push agent, but a verifier runs in one mode", pull.Name, push.Name)
			return
		}
	}
}

// checkAgentAddresses rejects two attested pull agents with the same address. Push agents are
// exempt, because the verifier never connects to them.
func (p *parser) checkAgentAddresses(attested []*Host) {
	owners := map[string]string{}
	for _, h := range attested {
		if h.PushAgent {
			continue
		}
		address := h.KeylimeAddress("agent")
		if ownerName, taken := owners[address]; taken {
			p.Add(h.LineOf("address"), "give each host its own address", "the verifier would reach both %s and %s at %s", ownerName, h.Name, address)
		}
		owners[address] = h.Name
	}
}

func hostNames(hosts []*Host) string {
	names := make([]string, len(hosts))
	for i, h := range hosts {
		names[i] = h.Name
	}
	return strings.Join(names, ", ")
}

// UsesKeylime reports whether the host runs a Keylime agent or the tenant. Comparing such a host
// requires [Observed.Keylime].
func (h *Host) UsesKeylime() bool { return h.Runs("agent") || h.PushAgent || h.Runs("tenant") }

// ExemptionFromRequirement returns why require_attestation does not apply to the host, or "".
func (h *Host) ExemptionFromRequirement() string {
	switch {
	case h.Runs("verifier") || h.Runs("registrar"):
		return "all attestation depends on its Keylime servers"
	case h.Runs("tenant"):
		return "its tenant certificate lets it administer Keylime"
	}
	return ""
}
