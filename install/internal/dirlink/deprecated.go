// SPDX-License-Identifier: Apache-2.0

package dirlink

import (
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/safefs"
)

// Finish is the former name of [Location.ResumeTakeOver].
//
// Deprecated: Use ResumeTakeOver.
func (p Location) Finish(copied []safefs.File) error {
	return p.ResumeTakeOver(copied)
}

// Holds is the former name of [Location.ContainsOnly].
//
// Deprecated: Use ContainsOnly.
func (p Location) Holds(name string, copied []safefs.File) (bool, error) {
	return p.ContainsOnly(name, copied)
}

// Whole is the former name of [Location.ContainsAll].
//
// Deprecated: Use ContainsAll.
func (p Location) Whole(copied []safefs.File) bool {
	return p.ContainsAll(copied)
}

// Mend is the former name of [Location.RestoreMissing].
//
// Deprecated: Use RestoreMissing.
func (p Location) Mend(copied []safefs.File, original *record.OriginalDir) error {
	return p.RestoreMissing(copied, original)
}

// PutBack is the former name of [Location.RestoreDir].
//
// Deprecated: Use RestoreDir.
func (p Location) PutBack(state State, original *record.OriginalDir, files []safefs.File) error {
	return p.RestoreDir(state, original, files)
}

// TidyHint is the former name of [Location.CleanupHint].
//
// Deprecated: Use CleanupHint.
func (p Location) TidyHint() string {
	return p.CleanupHint()
}

// ParkedLink is the former name of [Location.TempLinkName].
//
// Deprecated: Use TempLinkName.
func (p Location) ParkedLink() string {
	return p.TempLinkName()
}

// ParkedFolder is the former name of [Location.LegacyTempDirName].
//
// Deprecated: Use LegacyTempDirName.
func (p Location) ParkedFolder() string {
	return p.LegacyTempDirName()
}

// FoundFolder is the former name of [Location.RestoreDirName].
//
// Deprecated: Use RestoreDirName.
func (p Location) FoundFolder() string {
	return p.RestoreDirName()
}
