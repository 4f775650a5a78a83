// SPDX-License-Identifier: Apache-2.0

// Package tpm sends commands to a TPM 2.0. It is the only production code that holds TPM handles.
//
// Start with [Open], which connects to a device node or to an emulator's unix or TCP socket. For
// attestation, a [TPM] reads EK certificates and PCRs, loads the endorsement key (EK) and the
// attestation key (AK) with [TPM.WithPrimary], activates credentials and quotes. [TPM.Storage]
// returns the storage root key (SRK), under which keys are created, certified and used for signing,
// and secrets are sealed to PCR values.
//
// The package follows these rules:
//   - Raw handles of loaded objects are never exposed. Everything that is loaded is flushed on
//     every path, even after a context is canceled. On an emulator's unix socket, Open also flushes
//     the handles of a killed Omen process.
//   - Secrets cross the bus only in encrypted sessions, which are salted to the EK or the SRK.
//     If the caller has recorded an SRK, only that key is used, except as [Storage.Unseal] describes.
//   - The only lasting change to the TPM is one persistent handle, for the AK.
//   - Password authorization is never used where dictionary-attack protection would count a
//     failure.
//   - The only network connection is to the configured socket.
//
// Verifying quotes and certificates is left to attest/verify.
package tpm
