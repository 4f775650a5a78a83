// SPDX-License-Identifier: Apache-2.0

package fleet

import "funlab.casa/omen/internal/shared/program"

// trustAnyName is the value of the trust key that accepts a root without name constraints.
const trustAnyName = "any name"

// Extras returns the arguments of the host's join command other than program names: secrets, trust,
// quarantine and Keylime settings.
func (h *Host) Extras() []program.Extra {
	return append(BuildExtras(h.Secrets, h.Trust == On, h.TrustAnyName, h.Quarantine == On), KeylimeExtras(h.PushAgent, h.KeylimeSettings)...)
}

// BuildExtras returns the join arguments for secrets, trust and quarantine.
func BuildExtras(secrets []string, trust, anyName, quarantine bool) (extras []program.Extra) {
	for _, name := range secrets {
		extras = append(extras, program.Extra{Kind: program.SecretPrefix, Name: name})
	}
	switch {
	case trust && anyName:
		extras = append(extras, program.Extra{Kind: program.TrustAnyName})
	case trust:
		extras = append(extras, program.Extra{Kind: program.Trust})
	}
	if quarantine {
		extras = append(extras, program.Extra{Kind: program.Quarantine})
	}
	return extras
}
