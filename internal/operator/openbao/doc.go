// SPDX-License-Identifier: Apache-2.0

// Package openbao connects to OpenBao for an operator, with the same environment and token as
// the command bao. Each record has one type and one reader, a method of [Client]. Each write is
// a [Change], which can be made, or printed as a bao command.
//
// It never skips the verification of a server, never writes after a read has failed, and treats
// a field that OpenBao ignored as an error.
package openbao
