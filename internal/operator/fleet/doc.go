// SPDX-License-Identifier: Apache-2.0

// Package fleet parses fleet.toml and compares it with the state of OpenBao. The file lists the
// hosts of a fleet, their TPMs, and the names that each host may have in the certificates of each
// program.
//
// Start with [Parse], which validates the file and returns a [Fleet]. [Compare] takes that Fleet
// and the [Observed] state of OpenBao, and returns a [Diff]. The Diff describes the changes for
// each host and holds the requests that apply them, ordered so that a name never belongs to two
// hosts at once. Compare also checks what the hosts have reported, and records each mismatch as a
// [Drift].
//
// The package performs no I/O. Its callers read the file and send the requests.
package fleet
