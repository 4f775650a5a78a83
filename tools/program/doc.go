// SPDX-License-Identifier: Apache-2.0

// Package program compiles Omen's programs for release, and lists the modules that are linked into
// them and their licenses. Start reading at [Build].
//
// The same source, version and Go release produce the same bytes on any machine and in any
// directory. The package uses the network only through the go command, and writes only the binary.
package program
