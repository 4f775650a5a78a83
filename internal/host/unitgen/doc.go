// SPDX-License-Identifier: Apache-2.0

// Package unitgen implements omen-agent-generator, a systemd generator that derives drop-ins from
// agent.toml (see systemd.generator(7)). The drop-ins order omen-agent.service and
// omen-agent-unseal.service before the services that read certificates, and grant them the
// additional privileges that this host's configuration needs. If a sealed key or a secret has no
// unit, all ordinary services wait for the unseal unit. Another drop-in makes Keylime's push agent
// wait for its registrar. On a host with attest_programs, a unit delays the pull agent after a boot.
//
// Start with [Main] and generate in generate.go. plan.go decides what the units need, and dropin.go
// renders the drop-ins.
//
// systemd runs the generator at boot, before any unit starts and before file systems are mounted,
// and at each daemon-reload. The generator therefore reads only the configuration and unit files,
// starts nothing, and waits for nothing. It never prevents the system from booting: it skips
// settings that it cannot use, and reports them in the kernel log.
//
// The only strings that it copies from agent.toml into a drop-in are unit names and device paths,
// and it validates every byte of those.
package unitgen
