// SPDX-License-Identifier: Apache-2.0

// Package laid keeps the import path of an earlier release working.
//
// Deprecated: This package is an implementation detail of package install. It gets no new features.
package laid

import (
	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/internal/util/safefs"
)

// Access is an alias for [livedir.ACL].
type Access = livedir.ACL

// AccessOf calls [livedir.ReadACL].
func AccessOf(dir *safefs.Dir, name string) (Access, error) { return livedir.ReadACL(dir, name) }

// Own calls [livedir.SetOwnership].
func Own(dir *safefs.Dir, name string, mode uint32, uid, gid int) error {
	return livedir.SetOwnership(dir, name, mode, uid, gid)
}

// NextName is an alias for [livedir.StagingName].
const NextName = livedir.StagingName

// File is an alias for [livedir.File].
type File = livedir.File

// Folder is an alias for [livedir.Dir].
type Folder = livedir.Dir

// Open calls [livedir.Open].
func Open(root, name string) (*Folder, error) { return livedir.Open(root, name) }

// Make calls [livedir.Make].
func Make(root, name string) (*Folder, error) { return livedir.Make(root, name) }

// MadeName calls [livedir.TempName].
func MadeName(name string) string { return livedir.TempName(name) }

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

// Reowned is an alias for [livedir.OwnershipChanged].
const Reowned = livedir.OwnershipChanged
