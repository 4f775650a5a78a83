// SPDX-License-Identifier: Apache-2.0

// Command package builds three packages: omen-agent for hosts, omen for operators, and OpenBao's
// auth plugin. Each is built for every architecture as a .deb, an .rpm, an Arch package and a tar
// archive. The packages include systemd units, the generator, manual pages, shell completions and
// examples. Start reading at builder.go; spec.go lists the contents.
//
// The command also writes a CycloneDX SBOM for each program, a list of checksums, and repo/, a
// repository of the .deb and .rpm files for apt and dnf.
//
// The output is reproducible: the same commit, version and Go release produce the same bytes on any
// machine and in any directory. Timestamps come from the commit or from SOURCE_DATE_EPOCH, lists
// are sorted, and root owns all files. The programs generate their own manual pages and
// completions.
//
// With -key, the command signs each .rpm, each Arch package, the list of checksums and the
// repository's indexes. A signature contains the actual time of signing.
//
// The command never publishes anything, and removes only the kinds of files that it writes.
package main
