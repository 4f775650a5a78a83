// SPDX-License-Identifier: Apache-2.0

// Package openbao is the OpenBao client of the omen CLI. It uses the same environment variables and
// token as the bao CLI. Start with [Client] in client.go, which explains how errors are recorded,
// and with [Open].
//
// Each kind of record has one type and one method of [Client] that reads it. Each write is a
// [Change], which can be applied or printed as a bao command.
//
// The client never skips verification of the server's certificate, never writes after a read has
// failed, and treats a field that OpenBao ignored as an error.
package openbao
