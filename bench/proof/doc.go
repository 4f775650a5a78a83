// SPDX-License-Identifier: Apache-2.0

// Package proof creates the TPM proof that all verifiers in this module are benchmarked with. It
// replays a real event log into swtpm, so that the quote, the PCR values and the log are
// consistent. Start reading at [Boot].
//
// No server runs. The package creates the challenge itself with Omen's verification library, and
// does not verify the resulting login.
package proof
