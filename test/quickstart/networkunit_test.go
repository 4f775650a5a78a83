// SPDX-License-Identifier: Apache-2.0

//go:build long || keylimeagent || vm

package quickstart

// networkUnit configures the address at boot, before omen-agent and the services start.
const networkUnit = `[Unit]
Before=network.target network-online.target omen-agent.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip link set host0 up
ExecStart=ip address replace %s/24 dev host0
[Install]
WantedBy=multi-user.target
`
