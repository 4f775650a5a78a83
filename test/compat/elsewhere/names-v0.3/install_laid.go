// SPDX-License-Identifier: Apache-2.0

package names

import (
	beneath "funlab.casa/omen/install/beneath"
	laid "funlab.casa/omen/install/laid"
)

func _(x *laid.Access) { _ = (*[]byte)(x) }

var _ func(laid.Access) error = laid.Access.Check
var _ func(laid.Access, *beneath.Dir, string, uint32) error = laid.Access.Give
var _ func(laid.Access, uint32) uint32 = laid.Access.Without
var _ func(*beneath.Dir, string) (laid.Access, error) = laid.AccessOf

func _()                   { x := laid.Changed; var _ *laid.Difference = &x }
func _(x *laid.Difference) { _ = (*int)(x) }

var _ *error = &laid.ErrOccupied
var _ = laid.File{}

func _(v beneath.File) { x := laid.File{File: v}; v = *same(&v, &x.File) }
func _(v string)       { x := laid.File{Link: v}; v = *same(&v, &x.Link) }
func _(v laid.Access)  { x := laid.File{Access: v}; v = *same(&v, &x.Access) }

var _ map[laid.Folder]bool
var _ = laid.Folder{}
var _ func(*laid.Folder) error = (*laid.Folder).Back
var _ func(*laid.Folder) error = (*laid.Folder).Clear
var _ func(*laid.Folder) error = (*laid.Folder).Close
var _ func(*laid.Folder) = (*laid.Folder).CopyBackups
var _ func(*laid.Folder, laid.File) laid.Difference = (*laid.Folder).Differs
var _ func(*laid.Folder, []string, int64) ([]beneath.File, error) = (*laid.Folder).Found
var _ func(*laid.Folder, []laid.File, []string) bool = (*laid.Folder).Holds
var _ func(*laid.Folder, *beneath.Dir) error = (*laid.Folder).LabelLike
var _ func(*laid.Folder, string, string) bool = (*laid.Folder).Leads
var _ func(*laid.Folder, laid.File) error = (*laid.Folder).Mend
var _ func(*laid.Folder, uint32, int, int) error = (*laid.Folder).Own
var _ func(*laid.Folder, []string) error = (*laid.Folder).Remove
var _ func(*laid.Folder) (beneath.Info, error) = (*laid.Folder).Self
var _ func(*laid.Folder, []laid.File, []string) error = (*laid.Folder).Stage
var _ func(*laid.Folder, []laid.File, []string) error = (*laid.Folder).Turn
var _ func(string) string = laid.MadeName
var _ func(string, string) (*laid.Folder, error) = laid.Make

func _() { x := laid.Missing; var _ *laid.Difference = &x }
func _() { x := laid.NextName; var _ *string = &x }

var _ = map[bool]string{laid.NextName == ".omen-next": "as it was", false: "another value"}
var _ func(string, string) (*laid.Folder, error) = laid.Open
var _ func(*beneath.Dir, string, uint32, int, int) error = laid.Own

func _() { x := laid.Reowned; var _ *laid.Difference = &x }
func _() { x := laid.Same; var _ *laid.Difference = &x }
