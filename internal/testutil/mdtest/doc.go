// SPDX-License-Identifier: Apache-2.0

// Package mdtest helps tests execute the examples in docs/. [ParseBlocks] and [ParseExchanges]
// extract the examples from a Markdown document. [DiffJSON], [DiffTable] and [DiffOutput] compare a
// program's real output with the documented sample. Times, digests and serial numbers may differ
// from the sample, but other text must match.
//
// The package does not run commands or write files.
package mdtest
