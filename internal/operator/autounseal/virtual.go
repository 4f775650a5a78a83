// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"context"
	"os/exec"
	"slices"
	"strings"

	"funlab.casa/omen/internal/tpm"
)

// TPMKind says whether the state of a TPM can be copied. Whoever has a copy of that state and of
// [File] can recover the key shares.
type TPMKind int

// The kinds of TPM. They rest on what the TPM and the machine report about themselves, so they
// are good for a warning and prove nothing.
const (
	UnknownTPM  TPMKind = iota // it may be virtual
	VirtualTPM                 // a hypervisor or an emulator stores its state
	PhysicalTPM                // a chip or the firmware of a physical machine
)

// TCG vendor IDs. MSFT is in neither list: it stands for Hyper-V as well as for Pluton.
var (
	emulatorVendors = []string{"IBM", "VMW", "AMZN"}
	physicalVendors = []string{"AMD", "ATML", "IFX", "INTC", "NSG", "NTC", "NTZ", "QCOM", "STM"}
)

// detectTPMKind classifies the TPM at device. Any failure makes the result less certain.
func detectTPMKind(ctx context.Context, device string) TPMKind {
	conn, err := tpm.Open(ctx, tpm.Config{Device: device})
	if err != nil {
		return UnknownTPM
	}
	defer func() { _ = conn.Close() }() // nothing was loaded
	properties, err := conn.Properties(ctx)
	if err != nil {
		return UnknownTPM
	}
	return classifyTPM(properties.Manufacturer, detectHypervisor(ctx))
}

// noHypervisor is what systemd-detect-virt prints on a physical machine.
const noHypervisor = "none"

// detectHypervisor returns the name of the hypervisor, [noHypervisor], or "" if it is not known.
func detectHypervisor(ctx context.Context) string {
	name, _ := exec.CommandContext(ctx, "systemd-detect-virt", "--vm").Output() // it exits with 1 after "none"
	return strings.TrimSpace(string(name))
}

// classifyTPM combines the vendor ID of a TPM with the result of [detectHypervisor]. A chip in a
// virtual machine is unknown, because it may be passed through or imitated.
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
