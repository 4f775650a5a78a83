// SPDX-License-Identifier: Apache-2.0

// Package releases has the commits of the released builds that tests compile. CHANGELOG.md defines their names.
package releases

// The commit of each build. V02a and V02b both report the version v0.2.0, but their binaries differ.
const (
	V02a     = "e329787"
	V02b     = "9b9d1d4"
	Preview1 = "bc4543dd"
	Preview2 = "ae121921"
	Preview3 = "7df3ca72"
	Preview4 = "887f97e8"
)

// Previous is the newest released build. Each release replaces it, here and in test/long.sh. The
// builds above stay only while a test needs their particular behavior.
const Previous = "7fae427f"
