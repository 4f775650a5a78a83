// SPDX-License-Identifier: Apache-2.0

// Package signedboot implements boot = "signed", which pins who signed a boot and the kernel's
// options instead of the boot's hashes.
//
// Start with [Observe], which extracts [Facts] from an event log, and [Policy.Evaluate], which
// compares them with the facts that an operator has accepted.
//
// Root on a host can change everything in the log that the TPM has not hashed, and can append
// events. So no fact depends on an event's type, on unhashed text, or on the order of events in
// different PCRs. No later event cancels an earlier event.
package signedboot
