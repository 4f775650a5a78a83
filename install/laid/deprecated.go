// SPDX-License-Identifier: Apache-2.0

// Package laid keeps the import path of an earlier release working.
//
// Deprecated: This package is an implementation detail of package install. It gets no new features.
package laid

import (
	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/internal/util/safefs"
)

// Access is an alias for [livedir.Access].
type Access = livedir.Access

// AccessOf calls [livedir.AccessOf].
func AccessOf(dir *safefs.Dir, name string) (Access, error) { return livedir.AccessOf(dir, name) }

// Own calls [livedir.Own].
func Own(dir *safefs.Dir, name string, mode uint32, uid, gid int) error {
	return livedir.Own(dir, name, mode, uid, gid)
}

// NextName is an alias for [livedir.NextName].
const NextName = livedir.NextName

// File is an alias for [livedir.File].
type File = livedir.File

// Folder is an alias for [livedir.Folder].
type Folder = livedir.Folder

// Open calls [livedir.Open].
func Open(root, name string) (*Folder, error) { return livedir.Open(root, name) }

// Make calls [livedir.Make].
func Make(root, name string) (*Folder, error) { return livedir.Make(root, name) }

// MadeName calls [livedir.MadeName].
func MadeName(name string) string { return livedir.MadeName(name) }

// ErrOccupied is an alias for [livedir.ErrOccupied].
var ErrOccupied = livedir.ErrOccupied

// Difference is an alias for [livedir.Difference].
type Difference = livedir.Difference

// Same is an alias for [livedir.Same].
const Same = livedir.Same

// Missing is an alias for [livedir.Missing].
const Missing = livedir.Missing

// Changed is an alias for [livedir.Changed].
const Changed = livedir.Changed

// Reowned is an alias for [livedir.Reowned].
const Reowned = livedir.Reowned
