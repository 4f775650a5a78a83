// SPDX-License-Identifier: Apache-2.0

package dirlink

import (
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/safefs"
)

// Finish is the former name of [Location.ResumeTakeOver].
//
// Deprecated: Use ResumeTakeOver.
func (l Location) Finish(copied []safefs.File) error {
	return l.ResumeTakeOver(copied)
}

// Holds is the former name of [Location.ContainsOnly].
//
// Deprecated: Use ContainsOnly.
func (l Location) Holds(name string, copied []safefs.File) (bool, error) {
	return l.ContainsOnly(name, copied)
}

// Whole is the former name of [Location.ContainsAll].
//
// Deprecated: Use ContainsAll.
func (l Location) Whole(copied []safefs.File) bool {
	return l.ContainsAll(copied)
}

// Mend is the former name of [Location.RestoreMissing].
//
// Deprecated: Use RestoreMissing.
func (l Location) Mend(copied []safefs.File, original *record.OriginalDir) error {
	return l.RestoreMissing(copied, original)
}

// PutBack is the former name of [Location.RestoreDir].
//
// Deprecated: Use RestoreDir.
func (l Location) PutBack(state State, original *record.OriginalDir, files []safefs.File) error {
	return l.RestoreDir(state, original, files)
}

// TidyHint is the former name of [Location.CleanupHint].
//
// Deprecated: Use CleanupHint.
func (l Location) TidyHint() string {
	return l.CleanupHint()
}

// ParkedLink is the former name of [Location.TempLinkName].
//
// Deprecated: Use TempLinkName.
func (l Location) ParkedLink() string {
	return l.TempLinkName()
}

// ParkedFolder is the former name of [Location.LegacyTempDirName].
//
// Deprecated: Use LegacyTempDirName.
func (l Location) ParkedFolder() string {
	return l.LegacyTempDirName()
}

// FoundFolder is the former name of [Location.RestoreDirName].
//
// Deprecated: Use RestoreDirName.
func (l Location) FoundFolder() string {
	return l.RestoreDirName()
}
