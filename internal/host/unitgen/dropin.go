// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"fmt"
	"slices"
	"strings"

	"github.com/coreos/go-systemd/v22/unit"

	"funlab.casa/omen/install/unitfile"
	"funlab.casa/omen/internal/host/config"
)

// A dropIn is one generated file. Its name is relative to the generator's output directory.
type dropIn struct{ name, text string }

const dropInHeader = "# Made by omen-agent-generator from " + config.DefaultPath + ".\n# After a change there: systemctl reload omen-agent.service.\n"

// dropIns returns the drop-ins for the agent unit and the unseal unit. The unseal unit never gets
// network access. If the TPM is reached over TCP, the agent unit unseals the keys instead.
func (p plan) dropIns() []dropIn {
	const serviceHeader = dropInHeader + "[Service]\n"
	ifNeeded := func(need, text string) string { return textIf(slices.Contains(p.privileges, need), text) }
	deviceLines := ifNeeded(p.device, fmt.Sprintf("DeviceAllow=%s rw\nBindPaths=-%s\n", p.device, p.device))
	grantedLine := textIf(len(p.privileges) > 0, "Environment="+grantedPrivilegesEnv+"="+strings.Join(p.privileges, ",")+"\n")
	return slices.DeleteFunc([]dropIn{
		{unitfile.Agent + ".d/50-order.conf", p.orderDropIn(p.earlyUnits...)},
		{unitfile.Unseal + ".d/50-order.conf", p.orderDropIn()},
		{unitfile.Agent + ".d/50-sandbox.conf", serviceHeader + deviceLines + ifNeeded(privilegeProcesses, processAccessSettings) + ifNeeded(privilegeSignals, signalSettings) + grantedLine},
		{unitfile.Unseal + ".d/50-sandbox.conf", serviceHeader + deviceLines + textIf(p.usesSocket, "RestrictAddressFamilies=AF_UNIX\n")},
		{unitfile.Agent + ".d/60-start.conf", serviceHeader + ifNeeded(privilegeStart, noSandboxSettings)},
	}, func(d dropIn) bool { return d.text == serviceHeader })
}

// textIf returns text if condition is true, and "" otherwise.
func textIf(condition bool, text string) string {
	if condition {
		return text
	}
	return ""
}

// orderDropIn returns a drop-in that starts a unit after the TPM device and before p.consumers. The
// units in except are left out. The drop-in sets SourcePath= so that systemd warns when agent.toml
// has changed.
func (p plan) orderDropIn(except ...EarlyUnit) string {
	device := unit.UnitNamePathEscape(p.device) + ".device\n"
	text := dropInHeader + "[Unit]\nSourcePath=" + config.DefaultPath + "\n" + textIf(p.deviceMissing, "Wants="+device) + textIf(p.device != "", "After="+device)
	for _, name := range p.consumers {
		text += textIf(!slices.ContainsFunc(except, func(e EarlyUnit) bool { return e.Unit == name }), "Before="+name+"\n")
	}
	return text
}

const (
	processAccessSettings = "# A process that is no unit's is known by its program.\nProtectProc=default\nCapabilityBoundingSet=CAP_SYS_PTRACE\n"
	signalSettings        = "# And gets a signal.\nCapabilityBoundingSet=CAP_KILL\n"
)

// noSandboxSettings disables the agent's sandbox. A service that the agent starts directly would
// inherit the sandbox, and the generator cannot know what that service needs. The agent also relies
// on sharing namespaces with the service to recognize its process.
const noSandboxSettings = `# start: what it starts has no sandbox. With unit there is one.
BindPaths=
CapabilityBoundingSet=~
DeviceAllow=
DevicePolicy=auto
LockPersonality=no
MemoryDenyWriteExecute=no
NoNewPrivileges=no
PrivateDevices=no
PrivateIPC=no
PrivateMounts=no
ProtectClock=no
ProtectControlGroups=no
ProtectHostname=no
ProtectKernelLogs=no
ProtectKernelModules=no
ProtectKernelTunables=no
ProtectProc=default
ProtectSystem=no
ReadWritePaths=
RestrictAddressFamilies=
RestrictNamespaces=no
RestrictRealtime=no
RestrictSUIDSGID=no
SystemCallArchitectures=
SystemCallFilter=
UMask=0022
# What was started here does not end with the agent.
KillMode=process
`
