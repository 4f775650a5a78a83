// SPDX-License-Identifier: Apache-2.0

// Package attest defines the protocol by which a host proves its TPM to the OpenBao auth method. It
// contains the messages that the two sides exchange and the values that both must compute
// identically.
//
// Start with [ChallengeRequest], [Challenge] and [LoginRequest], which are sent in that order.
// [QuoteBinding] shows what a quote is bound to. [AK] and [EKPublic] define the public areas of the
// attestation key (AK) and the endorsement key (EK). The [Rule] constants name the reasons for
// which a server rejects a request.
//
// The Check methods only validate that a message is complete and within its size limits. Package
// attest/verify verifies the claims in a message.
//
// This package performs no device, network or file I/O, does not read the clock, and keeps no
// state.
package attest
