// SPDX-License-Identifier: Apache-2.0

// Command package makes the packages: omen-agent for hosts, omen for operators and the
// auth plugin of OpenBao, as .deb, .rpm, Arch package and tar archive for each architecture,
// with units, generator, manual pages, completions and examples, and beside them what is
// linked into each program (CycloneDX) and the checksums of the packages.
//
// The same commit, version and Go release give the same bytes, on any machine and in
// any folder: times are those of the commit (or of SOURCE_DATE_EPOCH), lists are
// sorted, owners are root. Manual pages and completions come from the programs
// themselves.
//
// It also writes repo/, a repository of the .deb and .rpm files for apt and dnf.
//
// With -key it signs each .rpm, each Arch package, the list of checksums and the repository's
// indexes. A signature has the time at which it was made.
//
// It never publishes anything, and removes no file but those it would write.
package main
