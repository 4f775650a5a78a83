// SPDX-License-Identifier: Apache-2.0

// Package signing signs release files with an OpenPGP key, in the formats that gpg, apt, rpm and
// pacman verify. Start reading at [Load]. The package reads the key and its passphrase from files,
// and never writes either.
package signing
