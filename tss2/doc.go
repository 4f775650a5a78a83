// SPDX-License-Identifier: Apache-2.0

// Package tss2 reads and writes key files for TPM-resident keys. These are PEM files with the label
// TSS2 PRIVATE KEY (draft-bottomley-tpm2-keys).
//
// Use [Parse] to read a file and [Key.PEM] to write one. Only the format without optional fields is
// supported, which every version of OpenSSL's provider can read. Parsing a file and encoding it
// again yields the same DER, and changes at most the white space in the PEM text.
//
// The package opens no files or TPMs, and never holds a plaintext private key. The private part of
// a key file is encrypted by the TPM that created it, and is useless to any other TPM. Errors never
// include file contents.
package tss2
