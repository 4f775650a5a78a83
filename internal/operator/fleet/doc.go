// SPDX-License-Identifier: Apache-2.0

// Package fleet is a fleet in one file: which hosts there are, by their TPMs, and which
// names each may have for which program. [Parse] reads it. [Compare] holds it against what
// OpenBao has and makes a [Diff]: what would change for each host, in words, and the
// requests that do it, in an order in which no name is ever two hosts'. It also holds the
// file against the reports of hosts, and names each [Gap].
//
// It reads no file, and sends no request.
package fleet
