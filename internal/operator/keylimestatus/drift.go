// SPDX-License-Identifier: Apache-2.0

package keylimestatus

import (
	"fmt"
	"strings"

	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/termsafe"
)

// explainAttested describes a host that passes attestation, but not the one that the fleet file asks for.
func (e attestationExplainer) explainAttested(a *Attestation) {
	switch {
	case e.NeedsAdd():
		a.Detail = "the verifier does not use the host's current settings yet" + SettingsSuffix(e.Record, *e.Settings)
		a.setHint("Omen adds the Keylime agent to the verifier again at its next poll, if the host is active.", runline.Command{})
	case e.Status.Drifted:
		a.Detail = "the Keylime agent was updated by hand, or a database was restored, so the host is now " + a.String()
		a.Severe = true
		a.setHint("Apply the fleet file again.", runline.Apply())
		if kept := e.describeRestoredPolicies(a); kept != "" {
			a.Hint += " That also restores " + kept + ". " + DropKeptHint
		}
	case e.MayEvadePolicy():
		a.Detail = "the verifier accepts a quote without PCR 10, and then skips the host's runtime policy"
		a.Severe = true
		a.setHint("Apply the fleet file, which makes the verifier require that PCR.", runline.Apply())
		if e.Status.IMAPCR == "" {
			a.setHint("Upgrade omen-agent on the tenant's host. Then apply the fleet file, which makes the verifier require that PCR.", runline.Command{})
		}
	case e.Status.IMA == keylimestate.IMANoPrograms:
		a.Detail = "the host has a runtime policy, but its IMA log lists no programs, so any program passes"
		a.Severe = true
		a.setHintOnHost("Give the host an IMA policy that measures programs, and reboot it.", runline.AgentDoctor())
		if e.Status.Push && e.Settings != nil {
			a.setHint(a.Hint+" Then add the push agent again, so that Omen sees the new log.", runline.Apply(e.host))
		}
	case StillUsesManualPolicy(e.Record):
		a.Detail = fmt.Sprintf("the Keylime agent still has the runtime policy that it was added with by hand, and does not use %q", e.Settings.Policy)
		a.setHint("Switch it to the policy in the fleet file, or set attest = true to keep the current policy.", runline.Apply(e.host))
	case e.Status.IMA == keylimestate.IMAUnreadable:
		a.Detail = "Omen cannot read the host's IMA log, and so cannot tell whether it measures programs"
		a.setHint("The journal of omen-agent on the tenant's host has the cause.", runline.Command{})
		if e.Status.Push && e.Settings != nil {
			a.Hint += ` If the verifier lacks the agent's first attestation, name the host in "omen apply", which adds the agent again.`
		}
	}
}

// describeRestoredPolicies names all kept policies that return when "omen apply" corrects a drift.
func (e attestationExplainer) describeRestoredPolicies(a *Attestation) string {
	var parts []string
	if runtime := KeptRuntimePolicy(e.Record, keylimestate.Settings{}); runtime != "" {
		parts = append(parts, fmt.Sprintf("the kept runtime policy %q", runtime))
	}
	if a.Kept != "" {
		parts = append(parts, a.Kept)
	}
	return strings.Join(parts, " and ")
}

// explainLostRegistration describes an agent that the registrar has lost.
func (e attestationExplainer) explainLostRegistration(a *Attestation) {
	if !e.HasLostRegistration() {
		return
	}
	if a.Detail != "" {
		a.Detail += "; "
	}
	a.Detail += "the Keylime agent's registration was deleted, so Omen can neither change its policy nor recover it"
	a.Severe = true
	if e.Status.Violation && !e.NeedsAdd() {
		return // the hint for the violation matters more
	}
	restart := termsafe.Command("systemctl", "restart", e.agentUnit())
	switch {
	case e.Settings == nil:
		a.setHintOnHost("On the host, restart the Keylime agent, which registers it again: "+restart, runline.AgentDoctor())
	case a.EnablesHost:
		a.Hint = "On the host, restart the Keylime agent, which registers it again: " + restart + "\n" + a.Hint
	default:
		a.setHint("Applying the fleet file restarts the Keylime agent over SSH, which registers it again. Without SSH, also run this on the host: "+restart, runline.Apply())
	}
}

func (e attestationExplainer) agentUnit() string {
	if e.Status.Push || (e.Settings != nil && e.Settings.IsPushMode()) {
		return "keylime_push_model_agent"
	}
	return "keylime_agent"
}
