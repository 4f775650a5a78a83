// SPDX-License-Identifier: Apache-2.0

package main

import (
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/issuer"
)

// printKeyStatus prints how the key of an installed certificate is stored. It prints nothing for a
// root CA, whose key is not on the host.
func printKeyStatus(writer columnWriter, k agent.KeyStatus) {
	if k.Configured == "" {
		return
	}
	lines := []string{describeKeyMode(k.Mode) + formatKeyPolicy(k.Policy)}
	switch {
	case k.NotUnsealed && k.Mode == issuer.ModeFile:
		lines = append(lines, "a throwaway, until OpenBao replaces the lost key")
	case k.NotUnsealed:
		lines = append(lines, `not unsealed since the last boot: run "omen-agent unseal"`)
	}
	if k.Problem != "" {
		lines = append(lines, k.Problem)
	}
	if k.Configured != k.Mode && k.Configured != issuer.ModeAuto {
		lines = append(lines, "the next key will be "+describeKeyMode(k.Configured))
	}
	// The reason for a sealed or resident key is omitted, because it would read like a fault.
	if k.Reason != "" && k.Mode == issuer.ModeFile {
		lines = append(lines, `chosen by key = "auto": `+k.Reason)
	}
	writer.writeRow("key", lines...)
}

func describeKeyMode(mode issuer.Mode) string {
	switch mode {
	case issuer.ModeSealed:
		return "sealed to the TPM"
	case issuer.ModeResident:
		return "kept inside the TPM"
	case issuer.ModeFile:
		return "stored in a regular file"
	case "":
		return "not installed"
	}
	return string(mode)
}

// formatKeyPolicy returns a suffix such as " (PCR 7)", or "" for a key that is not sealed.
func formatKeyPolicy(p *agent.KeyPolicy) string {
	switch {
	case p == nil:
		return ""
	case len(p.PCRs) == 0:
		return " (any boot state)"
	}
	text := "PCR " + formatPCRs(p.PCRs)
	if p.Bank != "sha256" {
		text += " of " + p.Bank
	}
	if p.Announced > 0 {
		text += ", plus " + termsafe.Count(p.Announced, "prepared state")
	}
	return " (" + text + ")"
}
