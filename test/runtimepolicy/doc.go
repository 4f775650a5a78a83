// SPDX-License-Identifier: Apache-2.0

// Package runtimepolicy tests "omen runtime-policy" against Keylime's real verifier and tools. It
// needs root. "make test-vm" checks the resulting policies against a real kernel.
package runtimepolicy
