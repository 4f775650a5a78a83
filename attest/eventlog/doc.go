// SPDX-License-Identifier: Apache-2.0

// Package eventlog parses the event log of TCG PC Client firmware and reports what the log proves
// about quoted PCR values.
//
// Start with [Parse] and [Log.Verify]. Verify returns a [VerifiedLog] only if the log replays to
// the quoted values, and only a VerifiedLog exposes the Secure Boot state and the boot components.
//
// A TPM measures only digests. An attacker with root access to the host can log any event type and
// any data with a digest, so this package trusts neither unless the data hashes to the digest.
// Everything else, such as [Component.Name], is informational.
//
// This package performs no I/O, does not read the clock, does not parse certificates, and keeps no
// state. It never copies the log: event digests and data are subslices of the input to Parse.
package eventlog
