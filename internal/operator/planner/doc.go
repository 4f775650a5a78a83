// SPDX-License-Identifier: Apache-2.0

// Package planner compares a fleet file with the state of OpenBao.
//
// Start with [Compare], which takes the file and the [Observed] state, and returns a [Diff]. The Diff
// describes the changes for each host and holds the requests that apply them. Compare also checks what the
// hosts have reported, and records each mismatch as a [Drift].
//
// The package performs no I/O. Package snapshot reads the state, and package rollout sends the requests.
package planner
