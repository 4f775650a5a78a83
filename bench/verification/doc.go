// SPDX-License-Identifier: Apache-2.0

// Package verification measures the CPU cost of verifying a TPM proof. It compares Omen's verifier
// with go-attestation and go-tpm-tools on the same proof, and with the bare verification of its signatures.
// Start reading at [Measure].
//
// It samples the CPU time of this process, including garbage collection, in short alternating
// slices. The measurements involve no server and no network calls.
package verification
