// SPDX-License-Identifier: Apache-2.0

// Package fleet parses fleet.toml. The file lists the hosts of a fleet, their TPMs, and the names that
// each host may have in the certificates of each program.
//
// Start with [Parse], which validates the file and returns a [Fleet]. The package performs no I/O.
package fleet
