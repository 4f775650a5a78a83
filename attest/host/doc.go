// SPDX-License-Identifier: Apache-2.0

// Package host implements the host's side of the TPM login. It reads the TPM's identity and
// responds to a server's challenge with a TPM2_Quote.
//
// Start with [Open], which returns a [Prover] for one renewal. [Prover.Request] builds the
// challenge request, and [Prover.Login] turns the server's challenge into a login request. The
// login also proves, with TPM2_Certify, which of the keys to be certified reside in the TPM.
// [Prover.Identity] returns the data that an operator needs to enrol the host.
//
// Three TPM keys are involved. The endorsement key (EK) identifies the TPM. The attestation key
// (AK) signs quotes and certifications. The storage root key (SRK) is the parent of resident keys
// and sealed secrets; [Prover.Storage] opens it, after the AK has certified it.
//
// The public EK and AK are cached in the TPM record (tpm.json), so that a routine login needs a
// single TPM command. That record is not trusted: if it is wrong, the keys are read from the TPM
// again.
//
// The package does not talk to a server or verify logins (see attest/verify). It never creates or
// holds a service's key, never holds a TPM handle itself, and never reveals or sends the secret
// inside a credential.
package host
