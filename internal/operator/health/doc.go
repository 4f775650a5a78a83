// SPDX-License-Identifier: Apache-2.0

// Package health implements omen status. It follows the path of a renewal (connect, log in, sign,
// install, check in) through what OpenBao stores and what hosts report, and returns a [Finding] for
// each thing that will stop a renewal. Start reading at [Check].
//
// The package only reads. A check that it cannot make becomes a finding with the level
// [NotChecked], so a report without findings means that the next renewal of every host succeeds.
// test/breakage tests that claim by breaking each object of a real fleet.
package health
