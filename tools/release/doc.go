// SPDX-License-Identifier: Apache-2.0

// Command release builds the files that operators of OpenBao download: the auth plugin for each
// architecture as a binary and as an archive, a CycloneDX SBOM for each binary, an OCI image for
// the server's `image` setting, and a list of checksums. Start reading at release.go.
//
// The output is reproducible: the same commit, version and Go release produce the same bytes on any
// machine and in any directory. Timestamps come from the commit or from SOURCE_DATE_EPOCH, lists
// are sorted, root owns all files, and nothing is random.
//
// With -key, the command signs the checksums. It never publishes anything, and removes only the
// kinds of files that it writes.
package main
