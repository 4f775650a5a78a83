// SPDX-License-Identifier: Apache-2.0

// Package attacker implements a malicious host for testing servers of the attest protocol. It
// provides a software TPM, a client with a hook for every value that a host can tamper with, and a
// table of attacks. A server must reject each attack with a specific rule.
//
// Start with [Attacks] and [Attack.Run]. An attack runs in a [Scenario], which is created from a
// [Setting]. The setting supplies a function that enrols TPMs, and a [Server], which is either a
// URL ([HTTP]) or a function ([Handler]).
//
// A [TPM] certified by a [Vendor] behaves honestly by default, and is cheap enough to create tens
// of thousands. [TPM.Attest] performs one honest login, which is useful for load tests.
//
// The software TPM proves nothing about real TPMs: it generates keys with crypto/rand, holds them
// in memory, and implements no access control. The client is not a model for real clients, because
// it trusts everything that a server sends. The package opens no devices or files, and contacts
// only the server that it is given. No shipped program imports it.
package attacker
