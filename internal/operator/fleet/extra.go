// SPDX-License-Identifier: Apache-2.0

package fleet

import "funlab.casa/omen/internal/shared/program"

// trustAnyName is the value of the trust key that accepts a root without name constraints.
const trustAnyName = "any name"

// Extras returns the arguments of the host's join command other than program names: secrets, trust,
// quarantine and Keylime settings.
func (h *Host) Extras() []program.Extra {
	settings := ExtraSettings{Secrets: h.Secrets, Trust: h.Trust == On, TrustAnyName: h.TrustAnyName, Quarantine: h.Quarantine == On}
	return append(settings.Extras(), KeylimeExtras(h.PushAgent, h.KeylimeSettings)...)
}

// ExtraSettings are the settings of a host that have join arguments, apart from Keylime's.
type ExtraSettings struct {
	Secrets      []string
	Trust        bool
	TrustAnyName bool // has no effect without Trust
	Quarantine   bool
}

// Extras returns the join arguments for the settings.
func (s ExtraSettings) Extras() (extras []program.Extra) {
	for _, name := range s.Secrets {
		extras = append(extras, program.Extra{Kind: program.SecretPrefix, Name: name})
	}
	switch {
	case s.Trust && s.TrustAnyName:
		extras = append(extras, program.Extra{Kind: program.TrustAnyName})
	case s.Trust:
		extras = append(extras, program.Extra{Kind: program.Trust})
	}
	if s.Quarantine {
		extras = append(extras, program.Extra{Kind: program.Quarantine})
	}
	return extras
}
