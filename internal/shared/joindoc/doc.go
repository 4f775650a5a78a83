// SPDX-License-Identifier: Apache-2.0

// Package joindoc defines the join document, which a host needs to join a fleet. The document lists
// the addresses of OpenBao, the CAs that verify its TLS certificate, and the PKI mounts that issue
// certificates. Start reading at [Document] and [Parse].
//
// The operator gives the host the SHA-256 digest of the document, so an attacker between the host
// and OpenBao cannot modify it. The document never controls what a host runs: it contains no file
// path, owner, command, unit or setting.
package joindoc
