// SPDX-License-Identifier: Apache-2.0

// Package provertest simulates hosts for tests of the server's side of the protocol.
//
// A [Device] drives a real TPM implementation (swtpm) with the few commands that a login needs. A
// [FakeTPM] is an in-memory TPM that is certified by a test [Vendor]. It can respond honestly, or
// sign data that a test has tampered with.
//
// Production code does not import this package. It is not a model for real clients, because it does
// not validate the server's responses.
package provertest
