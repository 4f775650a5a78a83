// SPDX-License-Identifier: Apache-2.0

// Package pemutil parses certificate files, and tolerates the formats that occur in practice: files
// concatenated without a newline, files saved on Windows, text copied from JSON or from a shell
// variable, comments between the blocks, and plain DER. Start reading at [ParseCertificates].
//
// Unlike encoding/pem, it returns an error for a truncated or damaged block instead of skipping it.
// It does no I/O and does not verify certificates.
package pemutil
