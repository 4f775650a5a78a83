// SPDX-License-Identifier: Apache-2.0

// Package packagecache turns the names of Debian packages into the digests of their programs, on the host
// of Keylime's tenant. Start reading at [Client.Resolve], and then at [Fetcher.Run].
//
// Downloading and unpacking happen in omen-agent-packages.service, which has no token, no TPM and no
// privileges. The daemon and that unit communicate only through the files in files.go. Each side writes
// to a directory that the other side only reads, so the daemon never waits for a download.
package packagecache
