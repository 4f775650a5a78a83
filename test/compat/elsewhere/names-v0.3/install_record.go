// SPDX-License-Identifier: Apache-2.0

package names

import (
	beneath "funlab.casa/omen/install/beneath"
	keylime "funlab.casa/omen/install/keylime"
	record "funlab.casa/omen/install/record"
	slog "log/slog"
	time "time"
)

var _ = record.Before{}

func _(v string) { x := record.Before{Activity: v}; v = *same(&v, &x.Activity) }
func _(v bool)   { x := record.Before{Silent: v}; v = *same(&v, &x.Silent) }
func _(v bool)   { x := record.Before{Served: v}; v = *same(&v, &x.Served) }
func _(v []byte) { x := record.Before{Leaf: v}; v = *same(&v, &x.Leaf) }

var _ func([]byte, record.Record) error = record.Decode
var _ func(int, beneath.Info, []beneath.File) *record.Folder = record.Describe
var _ map[record.DropIn]bool
var _ = record.DropIn{}

func _(v string)         { x := record.DropIn{Component: v}; v = *same(&v, &x.Component) }
func _(v *keylime.Entry) { x := record.DropIn{File: v}; v = *same(&v, &x.File) }

var _ func(record.Record) ([]byte, error) = record.Encode
var _ *error = &record.ErrMoved
var _ *error = &record.ErrNewer
var _ func(string, []byte) beneath.File = record.File
var _ = record.Folder{}

func _(v int)                 { x := record.Folder{Generation: v}; v = *same(&v, &x.Generation) }
func _(v uint32)              { x := record.Folder{Mode: v}; v = *same(&v, &x.Mode) }
func _(v int)                 { x := record.Folder{UID: v}; v = *same(&v, &x.UID) }
func _(v int)                 { x := record.Folder{GID: v}; v = *same(&v, &x.GID) }
func _(v []record.FolderFile) { x := record.Folder{Files: v}; v = *same(&v, &x.Files) }

var _ func(*record.Folder, beneath.File) beneath.File = (*record.Folder).AsFound
var _ map[record.FolderFile]bool
var _ = record.FolderFile{}

func _(v string) { x := record.FolderFile{Name: v}; v = *same(&v, &x.Name) }
func _(v uint32) { x := record.FolderFile{Mode: v}; v = *same(&v, &x.Mode) }
func _(v int)    { x := record.FolderFile{UID: v}; v = *same(&v, &x.UID) }
func _(v int)    { x := record.FolderFile{GID: v}; v = *same(&v, &x.GID) }

var _ func(*beneath.Dir, string) error = record.Forget
var _ = record.Found{}

func _(v int)              { x := record.Found{Version: v}; v = *same(&v, &x.Version) }
func _(v string)           { x := record.Found{At: v}; v = *same(&v, &x.At) }
func _(v *record.Folder)   { x := record.Found{Folder: v}; v = *same(&v, &x.Folder) }
func _(v bool)             { x := record.Found{MadeRoom: v}; v = *same(&v, &x.MadeRoom) }
func _(v []record.DropIn)  { x := record.Found{DropIns: v}; v = *same(&v, &x.DropIns) }
func _(v []record.Link)    { x := record.Found{Outputs: v}; v = *same(&v, &x.Outputs) }
func _(v []record.Service) { x := record.Found{Services: v}; v = *same(&v, &x.Services) }

var _ func(*record.Found) int = (*record.Found).ByHand
var _ func(*record.Found) error = (*record.Found).Check
var _ func(*record.Found, string) (*keylime.Entry, bool) = (*record.Found).DropIn
var _ func(*record.Found, string) error = (*record.Found).Moved

func _() { x := record.FoundName; var _ *string = &x }

var _ = map[bool]string{record.FoundName == "found": "as it was", false: "another value"}

func _() { x := record.FoundVersion; var _ *int = &x }

var _ func(string) bool = record.IsFileName
var _ func(string) bool = record.IsName
var _ = record.Journal{}

func _(v int)               { x := record.Journal{Version: v}; v = *same(&v, &x.Version) }
func _(v int)               { x := record.Journal{From: v}; v = *same(&v, &x.From) }
func _(v int)               { x := record.Journal{To: v}; v = *same(&v, &x.To) }
func _(v int)               { x := record.Journal{Adopted: v}; v = *same(&v, &x.Adopted) }
func _(v bool)              { x := record.Journal{LinkMade: v}; v = *same(&v, &x.LinkMade) }
func _(v []keylime.Written) { x := record.Journal{Written: v}; v = *same(&v, &x.Written) }
func _(v []record.Link)     { x := record.Journal{Outputs: v}; v = *same(&v, &x.Outputs) }
func _(v []string)          { x := record.Journal{Services: v}; v = *same(&v, &x.Services) }
func _(v *record.Reload)    { x := record.Journal{Reload: v}; v = *same(&v, &x.Reload) }

var _ func(*record.Journal) error = (*record.Journal).Check
var _ func(*record.Journal, *record.Journal) = (*record.Journal).Continues
var _ func(*record.Journal) bool = (*record.Journal).Unsettled

func _() { x := record.JournalName; var _ *string = &x }

var _ = map[bool]string{record.JournalName == "journal": "as it was", false: "another value"}

func _() { x := record.JournalVersion; var _ *int = &x }

var _ map[record.Link]bool
var _ = record.Link{}

func _(v string) { x := record.Link{Path: v}; v = *same(&v, &x.Path) }
func _(v string) { x := record.Link{Target: v}; v = *same(&v, &x.Target) }
func _()         { x := record.MaxEntries; var _ *int = &x }
func _()         { x := record.MaxFiles; var _ *int = &x }
func _()         { x := record.MaxNumber; var _ *int = &x }
func _()         { x := record.MaxSize; var _ *int = &x }
func _()         { x := record.None; var _ *int = &x }

var _ func(*beneath.Dir, string, record.Record) error = record.Read
var _ func(*beneath.Dir, string, record.Record, *slog.Logger) (bool, bool, error) = record.Recall

func _(x interface{ Check() error }, y record.Record) { y = x; x = y }

var _ func(record.Record) error = record.Record.Check
var _ = record.Reload{}

func _(v string)        { x := record.Reload{Command: v}; v = *same(&v, &x.Command) }
func _(v time.Time)     { x := record.Reload{Began: v}; v = *same(&v, &x.Began) }
func _(v int)           { x := record.Reload{Was: v}; v = *same(&v, &x.Was) }
func _(v bool)          { x := record.Reload{Fresh: v}; v = *same(&v, &x.Fresh) }
func _(v record.Before) { x := record.Reload{Before: v}; v = *same(&v, &x.Before) }

var _ map[record.Service]bool
var _ = record.Service{}

func _(v string) { x := record.Service{Profile: v}; v = *same(&v, &x.Profile) }
func _(v bool)   { x := record.Service{Ran: v}; v = *same(&v, &x.Ran) }

var _ func(error) bool = record.Unreadable
var _ func([]keylime.Written) []keylime.Written = record.WayBack
var _ func(*beneath.Dir, string, record.Record) error = record.Write
