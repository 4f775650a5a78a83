// SPDX-License-Identifier: Apache-2.0

// Package tpmsim runs swtpm, a software TPM, for tests, the demo and benchmarks.
//
// In a test, call [Start]. It returns a running [TPM], and fails the test at cleanup if any object
// or session is still loaded. [StartModel] also simulates the limits and command durations of a
// real TPM model.
//
// Other programs use a [CA], which acts as the TPM vendor and manufactures devices, each with its
// own endorsement keys (EKs) and certificates. A [State] is a powered-off device, and [State.Start]
// powers it on.
//
// The package never touches the machine's own TPM, swtpm configuration or swtpm-localca, and
// production code never imports it. If swtpm is missing, tests fail with the command that installs
// it, instead of being skipped.
package tpmsim
