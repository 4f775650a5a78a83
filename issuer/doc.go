// SPDX-License-Identifier: Apache-2.0

// Package issuer generates certificate keys and CSRs on the host, and verifies the certificates
// that OpenBao's PKI engine returns.
//
// Create a key with [NewKey], send [Key.CSR] to the sign endpoint, and pass the response to
// [Verify]. Install only an [Issued] that Verify returned. Such a certificate has the expected key,
// chains to a pinned root, and has no names, usages or lifetime beyond those requested.
//
// A key can be stored in plaintext ([ModeFile]), kept in plaintext until the next boot and sealed
// to the TPM for later boots ([ModeSealed]), or reside in the TPM, which signs with it
// ([ModeResident], [Signers]). The TPM is accessed through a [Storage], which the caller opens and
// closes.
//
// During a CA rotation, [Successors] finds the new roots that a pinned root has endorsed.
//
// The package does no network or file I/O, and takes the current time as an argument. Private keys
// are returned only as a [PrivateKey], which prints and serializes as a placeholder.
package issuer
