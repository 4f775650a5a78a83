// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"slices"
	"time"

	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/shared/keylimestate"
)

// AddAttestations sets [Host.Keylime] for the hosts that have a Keylime agent, and returns the
// Keylime records. If the token may not read the records, it sets the states to unknown and returns
// nil.
func AddAttestations(bao *openbao.Client, hosts []*Host) *keylimestatus.Attestations {
	stored := readSection(bao, (*openbao.Client).Keylime)
	attestations := keylimestatus.NewAttestations(stored.requireIfAllowed(bao))
	denied := openbao.IsDenied(stored.Err)
	for _, h := range hosts {
		h.Keylime = attestations.ForHost(h.Name, h.hasKeylimeAgent())
		attestations.MarkIfWaiting(h.Keylime, time.Since(h.Enrolled))
		attestations.ExplainPrograms(h.Keylime, h.Name, h.LastReport())
		if denied && h.Keylime != nil {
			h.Keylime = unreadableAttestation(bao, stored.Err)
		}
		h.ProgramChecks = h.Keylime.ProgramChecks()
	}
	if denied {
		return nil
	}
	return attestations
}

// unreadableAttestation returns the state of a host after the read of Keylime's records was denied.
func unreadableAttestation(bao *openbao.Client, denial error) *keylimestatus.Attestation {
	if !openbao.IsTokenDenied(denial) {
		return &keylimestatus.Attestation{
			State:  keylimestate.Unknown,
			Detail: "a server other than OpenBao has refused to read " + keylimestate.Path(bao.AuthPath),
			Hint:   "Check that any proxy in front of OpenBao admits this request.",
		}
	}
	return &keylimestatus.Attestation{
		State:   keylimestate.Unknown,
		Detail:  "this token may not read " + keylimestate.Path(bao.AuthPath),
		Hint:    "Use a token with the current version of the policy omen-status or omen-on-call. Such a token " + openbao.TokenEnded + ". This command prints both policies.",
		Command: runline.ShowPolicies().String(),
	}
}

// hasKeylimeAgent reports whether the host runs a Keylime agent, based on its report and, if
// [LoadCertificates] has read them, its PKI roles.
func (h *Host) hasKeylimeAgent() bool {
	const name = "agent" // name of the Keylime agent's certificate
	_, reported := h.LastReport().Find(name)
	return reported || h.LastReport().HasPushAgent() || slices.ContainsFunc(h.Certificates, func(c *Certificate) bool { return c.Name == name })
}
