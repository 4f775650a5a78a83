// SPDX-License-Identifier: Apache-2.0

package attest

// CutFilling is the former name of [TrimPadding].
//
// Deprecated: Use TrimPadding.
func CutFilling(b []byte) []byte {
	return TrimPadding(b)
}

// ActivateBank is the former name of [ActivateBankHint].
//
// Deprecated: Use ActivateBankHint.
func ActivateBank(bank string) string {
	return ActivateBankHint(bank)
}

// StartOver is the former name of [Rule.NeedsNewChallenge].
//
// Deprecated: Use NeedsNewChallenge.
func (r Rule) StartOver() bool {
	return r.NeedsNewChallenge()
}
