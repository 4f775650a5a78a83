// SPDX-License-Identifier: Apache-2.0

// Package output holds the code that the package and release commands share: flag parsing, the
// output directory, checksums and signatures. Start reading at [Run].
//
// It removes only old checksum files and the files that the caller names. The only program that it
// runs is git, to get the time of the last commit.
package output
