// SPDX-License-Identifier: Apache-2.0

package names

import (
	beneath "funlab.casa/omen/install/beneath"
	io "io"
	fs "io/fs"
	slog "log/slog"
	os "os"
)

func _() { x := beneath.Absent; var _ *beneath.Kind = &x }

var _ map[beneath.Aside]bool
var _ = beneath.Aside{}

func _(v *beneath.Dir) { x := beneath.Aside{Into: v}; v = *same(&v, &x.Into) }
func _(v string)       { x := beneath.Aside{Prefix: v}; v = *same(&v, &x.Prefix) }
func _(v *slog.Logger) { x := beneath.Aside{Log: v}; v = *same(&v, &x.Log) }

var _ func(beneath.Aside, *beneath.Dir, string) error = beneath.Aside.Move
var _ func(beneath.Aside, *beneath.Dir, string, ...beneath.Kind) error = beneath.Aside.MoveIf
var _ func(error) bool = beneath.CannotExchange
var _ map[beneath.Dir]bool
var _ = beneath.Dir{}
var _ func(*beneath.Dir, string, uint32) (*os.File, error) = (*beneath.Dir).Append
var _ func(*beneath.Dir, string) error = (*beneath.Dir).Changeable
var _ func(*beneath.Dir, uint32, int, int) error = (*beneath.Dir).Chown
var _ func(*beneath.Dir) error = (*beneath.Dir).Close
var _ func(*beneath.Dir, beneath.File) error = (*beneath.Dir).Create
var _ func(*beneath.Dir, string, string) error = (*beneath.Dir).Exchange
var _ func(*beneath.Dir) int = (*beneath.Dir).FD
var _ func(*beneath.Dir) (bool, error) = (*beneath.Dir).InMemory
var _ func(*beneath.Dir, string, *beneath.Dir, string) error = (*beneath.Dir).LinkInto
var _ func(*beneath.Dir, string, uint32, int, int) (*beneath.Dir, error) = (*beneath.Dir).Make
var _ func(*beneath.Dir, string, *beneath.Dir, string) (string, error) = (*beneath.Dir).MoveAside
var _ func(*beneath.Dir) ([]string, error) = (*beneath.Dir).Names
var _ func(*beneath.Dir, string, uint32, int, int) error = (*beneath.Dir).Own
var _ func(*beneath.Dir) string = (*beneath.Dir).Path
var _ func(*beneath.Dir, string) string = (*beneath.Dir).Proc
var _ func(*beneath.Dir, string, int64) (beneath.File, error) = (*beneath.Dir).Read
var _ func(*beneath.Dir, string) (string, error) = (*beneath.Dir).ReadLink
var _ func(*beneath.Dir, string, int64) (beneath.File, error) = (*beneath.Dir).ReadNamedTwice
var _ func(*beneath.Dir, string) error = (*beneath.Dir).Remove
var _ func(*beneath.Dir, string) error = (*beneath.Dir).RemoveEmpty
var _ func(*beneath.Dir, string) error = (*beneath.Dir).RemoveFlat
var _ func(*beneath.Dir, string) error = (*beneath.Dir).RemoveIfEmpty
var _ func(*beneath.Dir, string, string) error = (*beneath.Dir).Rename
var _ func(*beneath.Dir, string, *beneath.Dir, string) error = (*beneath.Dir).RenameInto
var _ func(*beneath.Dir, beneath.File) error = (*beneath.Dir).Replace
var _ func(*beneath.Dir, *beneath.Dir, string, beneath.File) error = (*beneath.Dir).ReplaceBy
var _ func(*beneath.Dir) (beneath.Info, error) = (*beneath.Dir).Self
var _ func(*beneath.Dir, string) (beneath.Info, error) = (*beneath.Dir).Stat
var _ func(*beneath.Dir, string) (*beneath.Dir, error) = (*beneath.Dir).Sub
var _ func(*beneath.Dir, string, string) error = (*beneath.Dir).Symlink
var _ func(*beneath.Dir) error = (*beneath.Dir).Sync
var _ *error = &beneath.ErrNotPlain
var _ *error = &beneath.ErrTooLarge
var _ *error = &beneath.ErrUntrusted
var _ = beneath.File{}

func _(v string) { x := beneath.File{Name: v}; v = *same(&v, &x.Name) }
func _(v uint32) { x := beneath.File{Mode: v}; v = *same(&v, &x.Mode) }
func _(v int)    { x := beneath.File{UID: v}; v = *same(&v, &x.UID) }
func _(v int)    { x := beneath.File{GID: v}; v = *same(&v, &x.GID) }
func _(v []byte) { x := beneath.File{Content: v}; v = *same(&v, &x.Content) }
func _()         { x := beneath.Folder; var _ *beneath.Kind = &x }

var _ func(string, string) (string, []string, error) = beneath.Follow
var _ func(error) error = beneath.IgnoreAbsent
var _ map[beneath.Info]bool
var _ = beneath.Info{}

func _(v beneath.Kind) { x := beneath.Info{Kind: v}; v = *same(&v, &x.Kind) }
func _(v uint32)       { x := beneath.Info{Mode: v}; v = *same(&v, &x.Mode) }
func _(v int)          { x := beneath.Info{UID: v}; v = *same(&v, &x.UID) }
func _(v int)          { x := beneath.Info{GID: v}; v = *same(&v, &x.GID) }

var _ func(int, string, int) (int, error) = beneath.Inside

func _(x *beneath.Kind) { _ = (*int)(x) }
func _()                { x := beneath.Link; var _ *beneath.Kind = &x }

var _ func(string, string) (*beneath.Dir, error) = beneath.Open
var _ func(string) (*beneath.Dir, error) = beneath.OpenPlain

func _() { x := beneath.Other; var _ *beneath.Kind = &x }

var _ func(string, []byte, func(fs.FileInfo) error) error = beneath.OverwriteVetted
var _ func(string, os.FileInfo) error = beneath.OwnedByRoot

func _() { x := beneath.Plain; var _ *beneath.Kind = &x }

var _ func(string) string = beneath.Protected
var _ func(io.Reader, int64) ([]byte, error) = beneath.ReadAll
var _ func(string, int64) ([]byte, error) = beneath.ReadFile
var _ func(int, string, int64) ([]byte, error) = beneath.ReadInside
var _ func(string, int64, func(fs.FileInfo) error) ([]byte, fs.FileInfo, error) = beneath.ReadVetted
var _ func(string, []byte, uint32) error = beneath.WriteFile
var _ func(string, []byte, uint32) error = beneath.WriteFileSynced
