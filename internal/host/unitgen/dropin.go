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

const head = "# Made by omen-agent-generator from " + config.DefaultPath + ".\n# After a change there: systemctl reload omen-agent.service.\n"

// dropIns returns the drop-ins of both units. The unsealing gets no network: it leaves a TPM behind
// tcp: to the agent.
func (p plan) dropIns() []dropIn {
	const service = head + "[Service]\n"
	needed := func(need, text string) string { return only(slices.Contains(p.needs, need), text) }
	device := needed(p.device, fmt.Sprintf("DeviceAllow=%s rw\nBindPaths=-%s\n", p.device, p.device))
	given := only(len(p.needs) > 0, "Environment="+givenKey+"="+strings.Join(p.needs, ",")+"\n")
	return slices.DeleteFunc([]dropIn{
		{unitfile.Agent + ".d/50-order.conf", p.order(p.early...)},
		{unitfile.Unseal + ".d/50-order.conf", p.order()},
		{unitfile.Agent + ".d/50-sandbox.conf", service + device + needed(needsProcesses, seeProcesses) + needed(needsSignals, sendSignals) + given},
		{unitfile.Unseal + ".d/50-sandbox.conf", service + device + only(p.socket, "RestrictAddressFamilies=AF_UNIX\n")},
		{unitfile.Agent + ".d/60-start.conf", service + needed(needsStart, noSandbox)},
	}, func(d dropIn) bool { return d.text == service })
}

// only returns text if it is wanted, else "".
func only(wanted bool, text string) string {
	if wanted {
		return text
	}
	return ""
}

// order orders a unit after the TPM and before the services, except early ones. SourcePath= makes
// systemd warn when agent.toml has changed.
func (p plan) order(except ...Early) string {
	device := unit.UnitNamePathEscape(p.device) + ".device\n"
	text := head + "[Unit]\nSourcePath=" + config.DefaultPath + "\n" + only(p.awaited, "Wants="+device) + only(p.device != "", "After="+device)
	for _, name := range p.before {
		text += only(!slices.ContainsFunc(except, func(e Early) bool { return e.Unit == name }), "Before="+name+"\n")
	}
	return text
}

const (
	seeProcesses = "# A process that is no unit's is known by its program.\nProtectProc=default\nCapabilityBoundingSet=CAP_SYS_PTRACE\n"
	sendSignals  = "# And gets a signal.\nCapabilityBoundingSet=CAP_KILL\n"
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
