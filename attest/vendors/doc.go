// SPDX-License-Identifier: Apache-2.0

// Package vendors embeds the CA certificates of TPM vendors: the roots of EK certificate chains,
// grouped by TPM class, and their intermediates. [Roots] and [Intermediates] return them as PEM.
// [List] returns each certificate with its description and origin.
//
// The file SOURCES records where the certificates came from. The file LEFTOUT lists the
// certificates that were omitted, with reasons.
//
// This package makes no trust decisions. Those depend on the operator's configuration and are made
// in package attest/verify. The bundle never includes the CA of a TPM emulator such as swtpm. The
// package downloads nothing and keeps no state.
package vendors
