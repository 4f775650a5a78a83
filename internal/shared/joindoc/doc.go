// SPDX-License-Identifier: Apache-2.0

// Package joindoc is the document by which a host joins a fleet: where OpenBao is, which
// CAs vouch for it, and who signs certificates. A person gives the host its SHA-256, so
// nobody between host and OpenBao can change a byte of it.
//
// It never says what a host runs: no path, owner, command, unit or setting stands in it.
package joindoc
