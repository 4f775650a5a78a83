// SPDX-License-Identifier: Apache-2.0

// Package repo writes a package repository that any web server can serve as static files:
//
//	omen.asc   the public key
//	apt/       a flat apt repository: .deb files, Packages, Packages.gz, Release, InRelease
//	rpm/       a dnf repository: .rpm files, repodata/repomd.xml, repodata/repomd.xml.asc
//
// Without a key, it omits omen.asc, InRelease and repomd.xml.asc.
//
// It does not run apt-ftparchive or createrepo_c, because their output varies between versions
// and the indexes must be reproducible.
package repo
