// SPDX-License-Identifier: Apache-2.0

// Package unitgen tells systemd what agent.toml says: before which units the agent and
// the unsealing come, and which rights beyond those of every host they need. It is the
// generator omen-agent-generator (systemd.generator(7)), which systemd runs at boot and at
// each daemon-reload, before any unit and before file systems are mounted.
//
// It reads agent.toml and unit files, and writes drop-ins into the folder that systemd gives
// it. One of them makes Keylime's push agent wait for its registrar. It never reads
// another file, starts nothing, waits for nothing, and never keeps the system from booting:
// what it cannot use it leaves out and says so in the kernel's log. No
// text of agent.toml gets into a unit but names of units and devices that were looked at byte
// for byte.
package unitgen
