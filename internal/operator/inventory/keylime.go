// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"slices"

	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/lists"
)

// importKeylimeReport copies the Keylime settings that only a host's report has. r may be nil.
func (h *Host) importKeylimeReport(r *report.Report) {
	if r == nil {
		return
	}
	h.PushAgent = r.HasPushAgent() && h.mayRunPushAgent()
	if version := r.KeylimeSettings[program.KeyAgentVersion]; h.runs("agent") && program.CheckAgentVersion(version) == nil {
		h.AgentVersion = version
	}
}

func (h *Host) runs(programName string) bool { return h.Names[programName] != nil }

func (h *Host) mayRunPushAgent() bool {
	return !slices.ContainsFunc([]string{"agent", "verifier", "tenant"}, h.runs)
}

// importAttestation copies attest and require_attestation from OpenBao's Keylime records.
func (inv *Inventory) importAttestation(bao *openbao.Client) {
	var stored *keylimestate.Fleet
	if !bao.IfAllowed(func(bao *openbao.Client) { stored = bao.Keylime() }) {
		inv.warnf("the file lacks any attest and require_attestation settings, because this token may not read %s", keylimestate.Path(bao.AuthPath))
		return
	}
	records := keylimestatus.NewAttestations(stored)
	hasServers := inv.count("verifier") == 1 && inv.count("registrar") == 1 && inv.count("tenant") > 0
	for _, h := range inv.Hosts {
		switch settings := records.Record(h.Name).Settings; {
		case settings == nil:
		case hasServers && h.hasAgentFor(settings):
			h.setAttestation(settings, records.Requirement(h.Name))
		default:
			inv.warnf("%s: attest and require_attestation were not imported, because the file lacks its Keylime agent, or one verifier, registrar and tenant", h.Name)
		}
	}
	inv.dropPushAgentsInPullMode()
}

func (inv *Inventory) count(programName string) int {
	return len(lists.Filter(inv.Hosts, func(h *Host) bool { return h.runs(programName) }))
}

func (h *Host) hasAgentFor(settings *keylimestate.Settings) bool {
	if settings.IsPushMode() {
		return h.mayRunPushAgent()
	}
	return h.runs("agent")
}

func (h *Host) setAttestation(settings *keylimestate.Settings, requirement *keylimestate.RequirementStatus) {
	h.Attest = true
	h.Policy = settings.Policy
	h.AttestPrograms = settings.Programs
	h.PushAgent = settings.IsPushMode()
	if !h.PushAgent && settings.Address != h.Names["agent"][0] {
		h.Address = settings.Address
	}
	if requirement != nil {
		h.AttestationLimit = requirement.Duration()
	}
}

// dropPushAgentsInPullMode keeps a host's report from making the file invalid by mixing both modes.
func (inv *Inventory) dropPushAgentsInPullMode() {
	if !slices.ContainsFunc(inv.Hosts, func(h *Host) bool { return h.Attest && !h.PushAgent }) {
		return
	}
	for _, h := range inv.Hosts {
		if h.PushAgent && !h.Attest {
			h.PushAgent = false
			inv.warnf("%s: its push agent was not imported, because the verifier runs in pull mode", h.Name)
		}
	}
}
