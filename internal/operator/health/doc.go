// SPDX-License-Identifier: Apache-2.0

// Package health implements "omen status". It checks each step of a renewal (connect, log in, sign,
// install, check in) against what OpenBao stores and what hosts report, and returns a [Finding] for
// each problem that will stop a renewal. Start reading at [Assess].
//
// The rules do no I/O. A check that cannot run becomes a finding with the level
// [NotChecked], so a report without findings means that the next renewal of every host will
// succeed. The suite in test/breakage verifies that claim by breaking each object of a real fleet.
package health
