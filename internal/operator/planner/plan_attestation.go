// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/termsafe"
)

// controllerRule returns the policy rule that allows h to report Keylime's state to OpenBao, or ""
// if h is not the controller. If the fleet has several verifiers, no host can see all agents, so no
// host gets the rule.
func (c *comparison) controllerRule(h *fleet.Host) string {
	if !h.Runs("tenant") || h != c.fleet.Controller() || len(c.fleet.HostsRunning("verifier")) > 1 {
		return ""
	}
	return fmt.Sprintf("path %q {\n  capabilities = [\"read\", \"update\"]\n}\n", keylimestate.Path(c.observed.AuthPath))
}

// checkKeylimeSupport rejects the "attest" key if the plugin is too old to store Keylime settings. It
// also rejects a new "attest" key if the verifier is known to be too old.
func (c *comparison) checkKeylimeSupport() {
	attested := c.fleet.AttestedHosts()
	if len(attested) > 0 && c.observed.KeylimeUnsupported {
		c.Add(attested[0].LineOf("attest"), `install the plugin's new package on every node, then run "omen init"`, "attest needs a newer plugin")
	}
	poll := c.observed.Keylime.Poll
	if poll == nil || poll.Stale || poll.APIVersion == "" {
		return
	}
	for _, h := range attested {
		isNew := c.observed.Keylime.Record(h.Name).Settings == nil && c.observed.Keylime.Record(h.PreviousName).Settings == nil
		if err := keylimestate.CheckVerifierAPI(poll.APIVersion, h.PushAgent); err != nil && isNew {
			c.Add(h.LineOf("attest"), keylimestatus.OldVerifierHint, "%v", err)
			return
		}
	}
}

// planAttestation compares a host's "attest" key with its Keylime settings in OpenBao, and adds the
// necessary changes to d.
func (c *comparison) planAttestation(d *HostDiff, h *fleet.Host, record openbao.Host) {
	name := cmp.Or(d.PreviousName, h.Name)
	keylimeRecord := c.observed.Keylime.Record(name)
	path := keylimestate.SettingsPath(c.observed.AuthPath, h.Name)
	c.warnAboutMTLS(h, record, keylimeRecord)
	c.warnAboutOpenViolations(d, h)
	switch {
	case h.Attest == fleet.On && h.PushAgent && h.Policy == "" && !keylimeRecord.Status.Added && keylimeRecord.Settings == nil:
		// A push agent needs a runtime policy. The file may omit it only for an agent that was
		// added to the verifier manually, which may already have one.
		c.Add(h.LineOf("attest"), `name a runtime policy, such as attest = "base"`, "%s needs a policy, because a verifier in push mode requests no quote from a Keylime agent without one", h.Name)
	case h.Attest == fleet.On && d.New && h.TPM == "" && d.SSH == "":
		c.warnf(`%s cannot be added to Keylime yet. Run "omen apply" again after it has joined`, h.Name)
	case h.Attest == fleet.On:
		c.planKeylimeSettings(d, h, keylimeRecord, path)
		c.recordAttestationDrift(d, h, record, name)
	case keylimeRecord.Settings == nil:
	case h.Attest == fleet.Off || c.options.Prune:
		d.addDetail("stop managing the Keylime agent (it stays in the verifier)")
		d.AttestChanges = []openbao.Change{openbao.Delete(path)}
	default:
		c.warnf(`Omen still manages the Keylime agent of %s. To stop that, set attest = false or run "omen apply --prune"`, h.Name)
	}
	if c.observed.Keylime.Format >= keylimestate.CurrentFormat {
		c.planServerMark(d, h, keylimeRecord)
		c.planEndOfPolling(d, h)
	}
}

// warnAboutOpenViolations names the hosts that h would quarantine as soon as it is allowed to.
func (c *comparison) warnAboutOpenViolations(d *HostDiff, h *fleet.Host) {
	if h.Quarantine != fleet.On || slices.ContainsFunc(d.oldGrants, func(e program.Extra) bool { return e.Kind != program.SecretPrefix }) {
		return
	}
	for _, other := range c.observed.Keylime.Hosts {
		if other.OpenViolation() != nil && other.Active && !other.Server && other.Name != h.Name {
			c.warnf("%s will be quarantined for a violation that has not been cleared. For details, run: %s", other.Name, termsafe.Command("omen", "host", other.Name))
		}
	}
}

// planServerMark exempts the hosts of the verifier and the registrar from automatic quarantine.
func (c *comparison) planServerMark(d *HostDiff, h *fleet.Host, stored keylimestate.Record) {
	isServer := h.Runs("verifier") || h.Runs("registrar")
	isAtRisk := (h.Runs("agent") || h.PushAgent) && slices.ContainsFunc(c.fleet.Hosts, c.mayQuarantineOthers)
	hasRecord := !d.New || h.TPM != "" || d.SSH != ""
	switch {
	case isServer && !stored.Server && isAtRisk && hasRecord:
		d.addDetail("exempt from automatic quarantine, because it runs a Keylime server")
	case !isServer && stored.Server:
		d.addDetail("end the exemption from automatic quarantine")
	default:
		return
	}
	mark := openbao.Write(keylimestate.ServerPath(c.observed.AuthPath, h.Name), openbao.Fields{"server": isServer})
	d.AttestChanges = slices.Insert(d.AttestChanges, 0, mark)
}

func (c *comparison) mayQuarantineOthers(h *fleet.Host) bool {
	reported := c.observed.Hosts[h.Name].LastReport()
	return h.Quarantine == fleet.On || h.Quarantine == fleet.Unset && reported != nil && reported.Quarantines
}

// stopsPolling reports whether h has been reporting on Keylime, and loses that permission because
// the fleet now has several verifiers.
func (c *comparison) stopsPolling(h *fleet.Host) bool {
	poll := c.observed.Keylime.Poll
	return poll != nil && poll.By == h.Name && len(c.fleet.HostsRunning("verifier")) > 1
}

// planEndOfPolling deletes the record of the last poll, which would otherwise look like an outage.
func (c *comparison) planEndOfPolling(d *HostDiff, h *fleet.Host) {
	if c.stopsPolling(h) {
		d.addDetail("stop reporting Keylime's attestation states, because the fleet has several verifiers")
		d.AttestChanges = append(d.AttestChanges, openbao.Delete(keylimestate.Path(c.observed.AuthPath)))
	}
}

// planKeylimeSettings plans to write the host's Keylime settings if they differ from the file. It
// also does so if the operator named the host on the command line and its agent has to be added to
// the verifier again. Only a new policy or naming the host clears a failed attestation.
func (c *comparison) planKeylimeSettings(d *HostDiff, h *fleet.Host, stored keylimestate.Record, path string) {
	desired := keylimestate.Settings{Policy: h.Policy}
	if !h.PushAgent {
		desired.Address = h.KeylimeAddress("agent")
	}
	previous := stored.Settings
	status := stored.Status
	isNamed := slices.Contains(c.options.NamedHosts, h.Name)
	switch {
	case previous == nil:
		d.addDetail("attest with Keylime%s", keylimestatus.PolicySuffix(h.Policy))
		if slices.ContainsFunc(c.candidateAgents(h, stored), func(a keylimestate.Agent) bool { return a.Added }) {
			d.addDetail("keep the policies that the Keylime agent was added with")
		}
	case previous.Policy != desired.Policy:
		// The new policy may have to wait for another host. With an earlier plugin, an
		// unneeded reset would excuse any violation in the meantime.
		desired.Reset = stored.ProvenViolation() != nil || status.State == keylimestate.Failing || status.State == keylimestate.Pending || isNamed && needsReset(stored)
		desired.ReplacePolicy = true
		d.addDetail("attest with Keylime%s from now on", keylimestatus.PolicySuffix(h.Policy))
	case isNamed && needsReset(stored):
		desired.Reset = true
		desired.ReplacePolicy = true
		d.addDetail("add the Keylime agent to the verifier again%s", keylimestatus.PolicySuffix(h.Policy))
	case previous.Address != desired.Address:
		desired.ReplacePolicy = previous.ReplacePolicy
		desired.Reset = previous.Reset
		d.addDetail("change the Keylime agent's address to %s", cmp.Or(desired.Address, "none (push mode)"))
	case hasRepairableDrift(stored):
		desired.ReplacePolicy = stored.Binding.ManualPolicies.Runtime == ""
		d.addDetail("restore the Keylime agent's settings in the verifier%s", keylimestatus.PolicySuffix(h.Policy))
	default:
		return
	}
	if desired.Reset && (status.State == keylimestate.Failing || stored.ProvenViolation() != nil) {
		d.addDetail("clear the failed attestation")
	}
	d.AttestChanges = []openbao.Change{openbao.Write(path, openbao.Fields{
		"policy": desired.Policy, "address": desired.Address, "reset": desired.Reset, "replace_policy": desired.ReplacePolicy,
	})}
}

// needsReset reports whether the host's attestation is stuck until the operator explicitly resets
// it.
func needsReset(stored keylimestate.Record) bool {
	status := stored.Status
	stuckStates := []keylimestate.State{
		keylimestate.Failing, keylimestate.Deleted, keylimestate.Duplicate, keylimestate.GivenUp, keylimestate.TimedOut,
		keylimestate.Pending, keylimestate.Unknown,
	}
	return slices.Contains(stuckStates, status.State) || status.Cause == keylimestate.CauseNewAK || keylimestatus.StillUsesManualPolicy(stored) ||
		status.Push && status.IMA == keylimestate.IMANoPrograms || stored.ProvenViolation() != nil
}

// recordAttestationDrift adds the host to the attested hosts if Keylime attests it with its current
// settings, and records a drift otherwise.
func (c *comparison) recordAttestationDrift(d *HostDiff, h *fleet.Host, record openbao.Host, name string) {
	if !record.HasLoggedIn() || record.IsBlocked() {
		return // collectDrift has already recorded a drift for this host
	}
	a := c.observed.Keylime.ForHost(name, true)
	c.observed.Keylime.MarkIfWaiting(a, c.observed.Time.Sub(record.Enrolled))
	upToDate := len(d.AttestChanges) == 0 && !c.observed.Keylime.Record(name).NeedsAdd()
	if a.State == keylimestate.Attested && upToDate && !a.Severe && !a.Restricted {
		c.diff.Attested = append(c.diff.Attested, AttestedHost{Host: h.Name, Attestation: a})
		return
	}
	if len(d.AttestChanges) > 0 {
		return // the plan already describes the change for this host
	}
	drift := &Drift{Host: h.Name, Problem: "Keylime is not attesting the host: " + a.Detail, Hint: strings.TrimSpace(a.Hint + "\n" + a.Command)}
	switch {
	case a.Waiting:
		drift.Problem = "waiting: " + a.Detail
		drift.Waiting = true
	case a.State == keylimestate.Pending:
		drift.Problem = "waiting for Keylime: " + a.Detail
	case a.State == keylimestate.Attested:
		drift.Problem = cmp.Or(a.Detail, "the host is still restricted")
	}
	c.diff.Drifts = append(c.diff.Drifts, drift)
}

// AttestedHost is a host that Keylime attests with the settings in the fleet file.
type AttestedHost struct {
	Host string `json:"host"`
	*keylimestatus.Attestation
}

// warnAboutMTLS warns if installing the host's first Keylime certificate will stop its attestation.
// That happens because the verifier keeps using plain HTTP for an agent that was added with mTLS
// off.
func (c *comparison) warnAboutMTLS(h *fleet.Host, record openbao.Host, stored keylimestate.Record) {
	installed, _ := record.LastReport().Find("agent")
	hasCertificate := installed.Serial != "" || record.HasLoggedIn() && record.Report == nil
	if !h.Runs("agent") || hasCertificate {
		return
	}
	const warningFormat = "WARNING: %s: %s mTLS off. The verifier stops attesting such an agent once it has a certificate. To resume attestation, run this on the tenant's host: %s"
	if c.observed.Keylime.Outage() != nil {
		if h.Attest != fleet.On {
			c.warnf(warningFormat, h.Name, "check whether its Keylime agent was added to the verifier with",
				keylimestatus.UpdateCommand(keylimestate.Agent{UUID: "UUID", Address: h.KeylimeAddress("agent")})+", adding the options for its policies")
		}
		return
	}
	for _, agent := range c.candidateAgents(h, stored) {
		if agent.Added && agent.NoMTLS && (h.Attest != fleet.On || agent.Failing) {
			c.warnf(warningFormat, h.Name, "the Keylime agent "+agent.UUID+" was added to the verifier with", keylimestatus.UpdateCommand(agent))
		}
	}
}

// candidateAgents returns the Keylime agents that may belong to the host. Until a host is enrolled,
// its agent is listed as an unknown machine, and can be matched only by TPM ID or address. If
// nothing matches, candidateAgents returns up to three agents whose addresses belong to no host in
// the file.
func (c *comparison) candidateAgents(h *fleet.Host, stored keylimestate.Record) (agents []keylimestate.Agent) {
	if stored.Status.UUID != "" {
		return []keylimestate.Agent{stored.Status.Agent}
	}
	for _, unknown := range c.observed.Keylime.Unknown {
		if unknown.TPMID == h.TPM && h.TPM != "" || unknown.Address == h.KeylimeAddress("agent") {
			return []keylimestate.Agent{unknown.Agent}
		}
		if h.TPM == "" && !slices.ContainsFunc(c.fleet.Hosts, func(other *fleet.Host) bool { return other.Address == unknown.Address }) {
			agents = append(agents, unknown.Agent)
		}
	}
	const maxCandidates = 3
	return agents[:min(len(agents), maxCandidates)]
}

// hasRepairableDrift reports whether writing a host's settings again corrects the verifier. That
// never applies to a host that has failed, whose verdict only an explicit reset may clear.
func hasRepairableDrift(stored keylimestate.Record) bool {
	status := stored.Status
	return (status.Drifted || status.State == keylimestate.Deleted) && !status.Failing && !stored.NeedsAdd()
}

// renewalsToRegister returns the certificate of a pull agent whose registration was deleted.
// Renewing it restarts the agent, which then registers again.
func (c *comparison) renewalsToRegister(h *fleet.Host) []string {
	if h.Attest == fleet.On && h.Runs("agent") && c.observed.Keylime.Poll.IsCurrent() && c.observed.Keylime.Record(h.Name).Status.Unregistered {
		return []string{"agent"}
	}
	return nil
}
