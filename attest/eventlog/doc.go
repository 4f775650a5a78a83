// SPDX-License-Identifier: Apache-2.0

// Package eventlog parses the event log of TCG PC Client firmware and reports what the log proves
// about quoted PCR values.
//
// Start with [Parse] and [Log.Verify]. Verify returns a [VerifiedLog] only if the log replays to
// the quoted values, and only a VerifiedLog exposes the Secure Boot state and the boot components.
//
// A TPM measures only digests. An attacker with root access to the host can log any event type and
// any data with a digest. This package therefore trusts an event's data only if it hashes to the
// digest, and relies on an unmeasured value, such as the type, only where a false value would make
// the replay fail. Everything else, such as [Component.Name], is informational.
//
// This package performs no I/O, does not read the clock, does not parse certificates, and keeps no
// state. It never copies the log: event digests and data are subslices of the input to Parse.
package eventlog
