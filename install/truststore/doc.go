// SPDX-License-Identifier: Apache-2.0

// Package truststore adds roots to the system's trust store, and removes them again.
//
// Each root is one file, omen-<8 digits of its SHA-256>.crt, in the folder that the distribution has
// for local CAs. The distribution's own command makes the bundles from that folder.
//
// The package never touches another file of that folder, and never decides which roots to trust.
package truststore
