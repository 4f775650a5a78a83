// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"fmt"
	"strings"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/issuer"
)

// printKeyStatus prints how the key of an installed certificate is stored. It prints nothing for a
// root CA, whose key is not on the host.
func printKeyStatus(writer columnWriter, name string, k agent.KeyStatus) {
	if k.Configured == "" {
		return
	}
	writer.writeRow("key", fmt.Sprintf("%s %s %s", name, cmp.Or(k.Mode, "none"), strings.Join(describeKeyStatus(k), "; ")))
}

func describeKeyStatus(k agent.KeyStatus) (notes []string) {
	if k.Policy != nil {
		notes = append(notes, formatKeyPolicy(k.Policy))
	}
	if k.NotUnsealed {
		notes = append(notes, "not unsealed since boot (run omen-agent unseal)")
	}
	if k.Problem != "" {
		notes = append(notes, k.Problem)
	}
	switch {
	case k.Reason != "":
		notes = append(notes, "auto: "+k.Reason)
	case k.Configured != k.Mode && k.Configured != issuer.ModeAuto:
		notes = append(notes, fmt.Sprintf("%s from the next renewal on", k.Configured))
	}
	return notes
}

func formatKeyPolicy(p *agent.KeyPolicy) string {
	if len(p.PCRs) == 0 {
		return "in any state of the machine"
	}
	return fmt.Sprintf("PCR %s of %s, announced states: %d", formatPCRs(p.PCRs), p.Bank, p.Announced)
}

// printTPMKeyLimitations lists the services on this host that cannot use TPM-resident keys.
func printTPMKeyLimitations(writer columnWriter, limitations []agent.TPMKeyLimitation) {
	for _, r := range limitations {
		writer.writeRow("no TPM keys", r.Service+" "+r.Reason)
	}
}
