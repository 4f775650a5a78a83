// SPDX-License-Identifier: Apache-2.0

// Package scenarios holds end-to-end scenarios that run on a [testnet.Network].
//
// [DemoParts] is the demo. It sets everything up with "omen init" and "omen apply", and uses a real
// Keylime agent. [ManualSteps] configures OpenBao directly and uses a fake Keylime agent. Other test
// suites run its first steps as their fixture.
//
// A step returns a summary of what it observed, or an error. Steps check only what is visible from
// outside the programs: files, exit codes, output and served certificates.
package scenarios
