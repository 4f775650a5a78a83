// SPDX-License-Identifier: Apache-2.0

// Package join implements "omen-agent join", which adds a host to a fleet with a single command.
// The command contains the address of the join document, its SHA-256, and the programs that run on
// the host.
//
// Start with [Join.Run] in join.go. It fetches the document, plans the new agent.toml (plan.go),
// and waits until OpenBao admits the host (admission.go). It then replaces agent.toml
// (configdir.go), installs the certificates and starts omen-agent.service (apply.go). If a step
// fails, it rolls back (rollback.go).
//
// On a host that has joined, computeChange (change.go) decides from values which settings, certificates
// and services change, and update.go executes that result and nothing else.
//
// The join document controls only how to reach and log in to OpenBao, which CAs to trust, and which
// PKI mounts sign. It cannot choose which files are written, who owns them, which commands run, or
// what a profile means.
//
// The host is not changed until an operator has approved it, except that [Join.Start] may hand the
// command to a systemd unit that waits for the approval (pending.go). A join never modifies an
// agent.toml that an operator wrote for another server. It never logs in to a server whose
// certificate does not chain to a CA in the document.
package join
