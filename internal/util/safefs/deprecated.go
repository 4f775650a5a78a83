// SPDX-License-Identifier: Apache-2.0

package safefs

import "os"

// Make is the former name of [Dir.Mkdir].
//
// Deprecated: Use Mkdir.
func (d *Dir) Make(name string, mode uint32, uid, gid int) (*Dir, error) {
	return d.Mkdir(name, mode, uid, gid)
}

// Self is the former name of [Dir.StatSelf].
//
// Deprecated: Use StatSelf.
func (d *Dir) Self() (Info, error) {
	return d.StatSelf()
}

// Proc is the former name of [Dir.ProcPath].
//
// Deprecated: Use ProcPath.
func (d *Dir) Proc(name string) string {
	return d.ProcPath(name)
}

// Changeable is the former name of [Dir.CheckMutable].
//
// Deprecated: Use CheckMutable.
func (d *Dir) Changeable(name string) error {
	return d.CheckMutable(name)
}

// Own is the former name of [Dir.ChownFile].
//
// Deprecated: Use ChownFile.
func (d *Dir) Own(name string, mode uint32, uid, gid int) error {
	return d.ChownFile(name, mode, uid, gid)
}

// ReadNamedTwice is the former name of [Dir.ReadHardLinked].
//
// Deprecated: Use ReadHardLinked.
func (d *Dir) ReadNamedTwice(name string, limit int64) (File, error) {
	return d.ReadHardLinked(name, limit)
}

// ReplaceBy is the former name of [Dir.ReplaceVia].
//
// Deprecated: Use ReplaceVia.
func (d *Dir) ReplaceBy(tempDir *Dir, tempName string, f File) error {
	return d.ReplaceVia(tempDir, tempName, f)
}

// Append is the former name of [Dir.OpenAppend].
//
// Deprecated: Use OpenAppend.
func (d *Dir) Append(name string, mode uint32) (*os.File, error) {
	return d.OpenAppend(name, mode)
}

// Sub is the former name of [Dir.OpenSubdir].
//
// Deprecated: Use OpenSubdir.
func (d *Dir) Sub(name string) (*Dir, error) {
	return d.OpenSubdir(name)
}

// RemoveEmpty is the former name of [Dir.RemoveEmptyDir].
//
// Deprecated: Use RemoveEmptyDir.
func (d *Dir) RemoveEmpty(name string) error {
	return d.RemoveEmptyDir(name)
}

// RemoveIfEmpty is the former name of [Dir.RemoveDirIfEmpty].
//
// Deprecated: Use RemoveDirIfEmpty.
func (d *Dir) RemoveIfEmpty(name string) error {
	return d.RemoveDirIfEmpty(name)
}

// RemoveFlat is the former name of [Dir.RemoveFlatDir].
//
// Deprecated: Use RemoveFlatDir.
func (d *Dir) RemoveFlat(name string) error {
	return d.RemoveFlatDir(name)
}
