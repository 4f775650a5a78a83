// SPDX-License-Identifier: Apache-2.0

package record

import (
	"log/slog"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/util/safefs"
)

// Found is the former name of [Original].
//
// Deprecated: Use Original.
type Found = Original

// FoundName is the former name of [OriginalName].
//
// Deprecated: Use OriginalName.
const FoundName = OriginalName

// FoundVersion is the former name of [OriginalVersion].
//
// Deprecated: Use OriginalVersion.
const FoundVersion = OriginalVersion

// Folder is the former name of [OriginalDir].
//
// Deprecated: Use OriginalDir.
type Folder = OriginalDir

// FolderFile is the former name of [OriginalFile].
//
// Deprecated: Use OriginalFile.
type FolderFile = OriginalFile

// Describe is the former name of [DescribeDir].
//
// Deprecated: Use DescribeDir.
func Describe(number int, info safefs.Info, files []safefs.File) *OriginalDir {
	return DescribeDir(number, info, files)
}

// Before is the former name of [ServiceState].
//
// Deprecated: Use ServiceState.
type Before = ServiceState

// Recall is the former name of [Load].
//
// Deprecated: Use Load.
func Recall(dir *safefs.Dir, name string, r Record, log *slog.Logger) (exists, corrupt bool, err error) {
	return Load(dir, name, r, log)
}

// Forget is the former name of [Remove].
//
// Deprecated: Use Remove.
func Forget(dir *safefs.Dir, name string) error {
	return Remove(dir, name)
}

// WayBack is the former name of [ForRollback].
//
// Deprecated: Use ForRollback.
func WayBack(changes []keylime.Change) []keylime.Change {
	return ForRollback(changes)
}

// ByHand is the former name of [Original.Generation].
//
// Deprecated: Use Generation.
func (o *Original) ByHand() int {
	return o.Generation()
}

// Moved is the former name of [Original.CheckPath].
//
// Deprecated: Use CheckPath.
func (o *Original) Moved(dir string) error {
	return o.CheckPath(dir)
}

// AsFound is the former name of [OriginalDir.WithOriginalOwnership].
//
// Deprecated: Use WithOriginalOwnership.
func (d *OriginalDir) AsFound(file safefs.File) safefs.File {
	return d.WithOriginalOwnership(file)
}

// Continues is the former name of [Journal.Merge].
//
// Deprecated: Use Merge.
func (j *Journal) Continues(interrupted *Journal) {
	j.Merge(interrupted)
}

// Unsettled is the former name of [Journal.MayBePartlyApplied].
//
// Deprecated: Use MayBePartlyApplied.
func (j *Journal) Unsettled() bool {
	return j.MayBePartlyApplied()
}
