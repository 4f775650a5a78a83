// SPDX-License-Identifier: Apache-2.0

// Package truststore adds root certificates to the system's trust store and removes them again.
// Start with [Store.Sync].
//
// Each root is stored as omen-<first 8 hex digits of its SHA-256>.crt in the distribution's
// directory for local CAs. The distribution's own update command then rebuilds the bundles from
// that directory.
//
// The package never touches other files in that directory, and the caller decides which roots to
// trust.
package truststore
