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

// A dropIn is one file below the folder that systemd gives.
type dropIn struct{ name, text string }

const dropInHeader = "# Made by omen-agent-generator from " + config.DefaultPath + ".\n# After a change there: systemctl reload omen-agent.service.\n"

// dropIns returns the drop-ins of both units. The unsealing gets no network: it leaves a TPM behind
// tcp: to the agent.
func (p plan) dropIns() []dropIn {
	const serviceHeader = dropInHeader + "[Service]\n"
	ifNeeded := func(need, text string) string { return textIf(slices.Contains(p.needs, need), text) }
	device := ifNeeded(p.device, fmt.Sprintf("DeviceAllow=%s rw\nBindPaths=-%s\n", p.device, p.device))
	granted := textIf(len(p.needs) > 0, "Environment="+grantedEnv+"="+strings.Join(p.needs, ",")+"\n")
	return slices.DeleteFunc([]dropIn{
		{unitfile.Agent + ".d/50-order.conf", p.orderDropIn(p.early...)},
		{unitfile.Unseal + ".d/50-order.conf", p.orderDropIn()},
		{unitfile.Agent + ".d/50-sandbox.conf", serviceHeader + device + ifNeeded(needsProcesses, allowSeeingProcesses) + ifNeeded(needsSignals, allowSendingSignals) + granted},
		{unitfile.Unseal + ".d/50-sandbox.conf", serviceHeader + device + textIf(p.usesSocket, "RestrictAddressFamilies=AF_UNIX\n")},
		{unitfile.Agent + ".d/60-start.conf", serviceHeader + ifNeeded(needsStart, noSandbox)},
	}, func(d dropIn) bool { return d.text == serviceHeader })
}

// textIf returns text if it is wanted, else "".
func textIf(condition bool, text string) string {
	if condition {
		return text
	}
	return ""
}

// orderDropIn orders a unit after the TPM and before the services, except early ones. SourcePath= makes
// systemd warn when agent.toml has changed.
func (p plan) orderDropIn(except ...Early) string {
	device := unit.UnitNamePathEscape(p.device) + ".device\n"
	text := dropInHeader + "[Unit]\nSourcePath=" + config.DefaultPath + "\n" + textIf(p.deviceMissing, "Wants="+device) + textIf(p.device != "", "After="+device)
	for _, name := range p.consumers {
		text += textIf(!slices.ContainsFunc(except, func(e Early) bool { return e.Unit == name }), "Before="+name+"\n")
	}
	return text
}

const (
	allowSeeingProcesses = "# A process that is no unit's is known by its program.\nProtectProc=default\nCapabilityBoundingSet=CAP_SYS_PTRACE\n"
	allowSendingSignals  = "# And gets a signal.\nCapabilityBoundingSet=CAP_KILL\n"
)

// noSandbox removes the sandbox. A service that the agent starts inherits it, and its needs are
// unknown. The agent also recognises that service by sharing its namespaces.
const noSandbox = `# start: what it starts has no sandbox. With unit there is one.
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
