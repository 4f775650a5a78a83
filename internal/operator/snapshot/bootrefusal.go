// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/signedboot"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// UnsignedBootHint is the hint for a host whose boot cannot satisfy boot = "signed".
const UnsignedBootHint = `boot the host with Secure Boot, shim's validation and a valid event log (kexec is not enough), or set boot = "monitor" for it in fleet.toml`

// BootAdvice explains a refused boot, and how to accept it.
type BootAdvice struct {
	Reasons  []string // why boot = "signed" has refused the boot, without kernel options
	Settings []string // lines for fleet.toml that would accept the boot
	Command  string   // accepts the boot and keeps the earlier boots; "" if no command can
	Hint     string   // what to do if there is no command

	// HasOptions is true if the refusal concerns kernel options. Settings may then contain passwords.
	HasOptions bool
}

// AdviseOnBoot returns the advice for a host whose boot was refused.
func (h *Host) AdviseOnBoot(boots []*openbao.BootVerdict) BootAdvice {
	command := []string{"omen", "baseline", "promote", h.Name}
	refused := lists.Filter(boots, func(b *openbao.BootVerdict) bool { return !b.Accepted })
	if len(refused) == 0 {
		return BootAdvice{Command: termsafe.Command(command...)}
	}
	last := slices.MaxFunc(refused, func(a, b *openbao.BootVerdict) int { return a.At.Compare(b.At) })
	advice := BootAdvice{Reasons: last.RedactedFindingsOf(signedboot.CheckSigners, signedboot.CheckOptions), Settings: last.SettingsToAccept}
	// The settings follow the current policy, which may be stricter than the policy behind the findings.
	advice.HasOptions = len(last.FindingsOf(signedboot.CheckOptions)) > 0 ||
		slices.ContainsFunc(advice.Settings, func(line string) bool { return !strings.HasPrefix(line, "boot_signers") })
	switch {
	case len(advice.Reasons) > 0 && last.Signed != nil && last.Signed.Problem != "":
		advice.Hint = UnsignedBootHint
		return advice
	case len(h.PCRDigests) > 0 && last.State.Unmeasured() != "":
		// "omen baseline promote" refuses a boot that the firmware did not measure.
		advice.Hint = "turn measured boot on again, because the firmware has not measured this boot"
		return advice
	case len(boots) > 1:
		command = append(command, "--role", last.Role)
	}
	advice.Command = termsafe.Command(command...)
	return advice
}

// HasBootAdvice reports whether [Host.AdviseOnBoot] applies to the host's last refusal.
func (h *Host) HasBootAdvice() bool {
	return h.IsBootRefused() && (h.SignedBoot.IsEnforced() || attest.Rule(h.LastRefusal.Rule) == attest.RuleBootPolicy)
}

// BootPolicySummary describes the policy in the host's own record, or returns "" if it has none.
func (h *Host) BootPolicySummary() string {
	var parts []string
	if len(h.PCRDigests) > 0 {
		parts = append(parts, "enforce")
	}
	if h.SignedBoot.IsEnforced() {
		parts = append(parts, "signed")
	} else if h.SignedBoot != nil {
		parts = append(parts, "signed (not enforced)")
	}
	return strings.Join(parts, ", ")
}
