// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"context"
	"os/exec"
	"slices"
	"strings"

	"funlab.casa/omen/internal/tpm"
)

// TPMKind classifies a TPM by whether its state can be copied. An attacker who has a copy of that
// state and of the file at [SharesPath] can recover the key shares.
type TPMKind int

// The kinds of TPM. The classification relies on what the TPM and the machine report about
// themselves, so it is suitable for a warning but proves nothing.
const (
	UnknownTPM  TPMKind = iota // the TPM may be virtual
	VirtualTPM                 // a hypervisor or an emulator stores the TPM's state
	PhysicalTPM                // a discrete or firmware TPM in a physical machine
)

// TCG vendor IDs. MSFT is in neither list, because both Hyper-V and Pluton use it.
var (
	emulatorVendors = []string{"IBM", "VMW", "AMZN"}
	physicalVendors = []string{"AMD", "ATML", "IFX", "INTC", "NSG", "NTC", "NTZ", "QCOM", "STM"}
)

// detectTPMKind classifies the TPM at device. It returns [UnknownTPM] if it cannot read the TPM's
// properties.
func detectTPMKind(ctx context.Context, device string) TPMKind {
	conn, err := tpm.Open(ctx, tpm.Config{Device: device})
	if err != nil {
		return UnknownTPM
	}
	defer func() { _ = conn.Close() }() // no objects were loaded, so the error does not matter
	properties, err := conn.Properties(ctx)
	if err != nil {
		return UnknownTPM
	}
	return classifyTPM(properties.Manufacturer, detectHypervisor(ctx))
}

// noHypervisor is the output of systemd-detect-virt on a physical machine.
const noHypervisor = "none"

// detectHypervisor returns the name of the hypervisor, [noHypervisor], or "" if it is not known.
func detectHypervisor(ctx context.Context) string {
	name, _ := exec.CommandContext(ctx, "systemd-detect-virt", "--vm").Output() // exits with status 1 when it prints "none"
	return strings.TrimSpace(string(name))
}

// classifyTPM combines a TPM's vendor ID with the result of [detectHypervisor]. A hardware vendor's
// TPM in a virtual machine is classified as unknown, because it may be passed through or emulated.
func classifyTPM(vendor, hypervisor string) TPMKind {
	physical := slices.Contains(physicalVendors, vendor)
	inVM := hypervisor != "" && hypervisor != noHypervisor
	switch {
	case slices.Contains(emulatorVendors, vendor), inVM && !physical:
		return VirtualTPM
	case physical && hypervisor == noHypervisor:
		return PhysicalTPM
	default:
		return UnknownTPM
	}
}
