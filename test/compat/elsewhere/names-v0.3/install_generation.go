// SPDX-License-Identifier: Apache-2.0

package names

import (
	context "context"
	beneath "funlab.casa/omen/install/beneath"
	fileset "funlab.casa/omen/install/fileset"
	generation "funlab.casa/omen/install/generation"
	keylime "funlab.casa/omen/install/keylime"
	laid "funlab.casa/omen/install/laid"
	slog "log/slog"
	time "time"
)

func _() { x := generation.AccessName; var _ *string = &x }

var _ = map[bool]string{generation.AccessName == "access": "as it was", false: "another value"}

func _() { x := generation.Added; var _ *generation.Harm = &x }

var _ = map[bool]string{generation.Added == "added": "as it was", false: "another value"}
var _ func(string, string) string = generation.CertificateOf

func _() { x := generation.Changed; var _ *generation.Harm = &x }

var _ = map[bool]string{generation.Changed == "changed": "as it was", false: "another value"}

func _() { x := generation.CurrentName; var _ *string = &x }

var _ = map[bool]string{generation.CurrentName == "current": "as it was", false: "another value"}
var _ map[generation.Damage]bool
var _ = generation.Damage{}

func _(v string)          { x := generation.Damage{File: v}; v = *same(&v, &x.File) }
func _(v string)          { x := generation.Damage{Certificate: v}; v = *same(&v, &x.Certificate) }
func _(v generation.Harm) { x := generation.Damage{Harm: v}; v = *same(&v, &x.Harm) }
func _(v bool)            { x := generation.Damage{Mended: v}; v = *same(&v, &x.Mended) }

var _ func(generation.Damage) bool = generation.Damage.Lost
var _ func(generation.Damage, string) bool = generation.Damage.Spoils
var _ func(generation.Damage) string = generation.Damage.String
var _ map[generation.Entry]bool
var _ = generation.Entry{}

func _(v string) { x := generation.Entry{Name: v}; v = *same(&v, &x.Name) }
func _(v uint32) { x := generation.Entry{Mode: v}; v = *same(&v, &x.Mode) }
func _(v int)    { x := generation.Entry{UID: v}; v = *same(&v, &x.UID) }
func _(v int)    { x := generation.Entry{GID: v}; v = *same(&v, &x.GID) }
func _(v string) { x := generation.Entry{SHA256: v}; v = *same(&v, &x.SHA256) }
func _(v bool)   { x := generation.Entry{Sealed: v}; v = *same(&v, &x.Sealed) }

var _ *error = &generation.ErrDamaged
var _ *error = &generation.ErrNotMemory

func _(x *generation.Harm) { _ = (*string)(x) }

var _ func(string) error = generation.InMemory
var _ func(string, string, string) error = generation.Make
var _ func(string, string) (*beneath.Dir, error) = generation.MakeState
var _ = generation.Manifest{}

func _(v int)                { x := generation.Manifest{Version: v}; v = *same(&v, &x.Version) }
func _(v []generation.Entry) { x := generation.Manifest{Files: v}; v = *same(&v, &x.Files) }
func _(v []generation.Told)  { x := generation.Manifest{Told: v}; v = *same(&v, &x.Told) }

var _ func(*generation.Manifest) error = (*generation.Manifest).Check
var _ func(*generation.Manifest, string) *generation.Entry = (*generation.Manifest).Entry

func _() { x := generation.ManifestName; var _ *string = &x }

var _ = map[bool]string{generation.ManifestName == ".omen-manifest": "as it was", false: "another value"}

func _() { x := generation.Missing; var _ *generation.Harm = &x }

var _ = map[bool]string{generation.Missing == "missing": "as it was", false: "another value"}
var _ func(int) string = generation.NameOf
var _ func(string, string, string) (generation.Store, error) = generation.Open

func _() { x := generation.PlainLost; var _ *generation.Harm = &x }

var _ = map[bool]string{generation.PlainLost == "plain key does not belong to the certificate": "as it was", false: "another value"}
var _ func(*beneath.Dir) ([]beneath.File, error) = generation.ReadPlain

func _() { x := generation.Reowned; var _ *generation.Harm = &x }

var _ = map[bool]string{generation.Reowned == "mode or owner changed": "as it was", false: "another value"}

func _() { x := generation.RunDir; var _ *string = &x }

var _ = map[bool]string{generation.RunDir == "/run/omen-agent": "as it was", false: "another value"}
var _ func(string, string) (*beneath.Dir, error) = generation.RunFolder
var _ map[generation.Store]bool
var _ = generation.Store{}

func _(v *beneath.Dir) { x := generation.Store{Dir: v}; v = *same(&v, &x.Dir) }
func _(v string)       { x := generation.Store{Folder: v}; v = *same(&v, &x.Folder) }

var _ func(generation.Store) map[string]laid.Access = generation.Store.Access
var _ func(generation.Store, int) error = generation.Store.Admit
var _ func(generation.Store, int) (int, error) = generation.Store.Before
var _ func(generation.Store) = generation.Store.Close
var _ func(generation.Store) (int, error) = generation.Store.Current
var _ func(generation.Store, int) (bool, error) = generation.Store.Has
var _ func(generation.Store, int) (*generation.Manifest, []generation.Damage, error) = generation.Store.Inspect
var _ func(generation.Store, int) error = generation.Store.MakeEmpty
var _ func(generation.Store, *slog.Logger, ...string) error = generation.Store.MoveDamagedAside
var _ func(generation.Store) (int, error) = generation.Store.Next
var _ func(generation.Store) ([]int, error) = generation.Store.Numbers
var _ func(generation.Store, int, string) string = generation.Store.PlainPath
var _ func(generation.Store, ...int) error = generation.Store.Prune
var _ func(generation.Store) error = generation.Store.PruneRefused
var _ func(generation.Store, int) ([]beneath.File, error) = generation.Store.Read
var _ func(generation.Store, int) error = generation.Store.Refuse
var _ func(generation.Store, int, *slog.Logger) (bool, error) = generation.Store.RelinkSealedKeys
var _ func(generation.Store, []string) error = generation.Store.Remember
var _ func(generation.Store, []string) (bool, error) = generation.Store.Remembers
var _ func(generation.Store, int) error = generation.Store.Remove
var _ func(generation.Store) error = generation.Store.RemoveRefused
var _ func(generation.Store) error = generation.Store.RemoveRun
var _ func(generation.Store, int) ([]generation.Damage, error) = generation.Store.Repair
var _ func(generation.Store, int) error = generation.Store.SwitchTo
var _ func(generation.Store) (time.Time, error) = generation.Store.Switched
var _ func(generation.Store, context.Context, int, []beneath.File, fileset.Opener) ([]string, error) = generation.Store.Unseal
var _ func(generation.Store, context.Context, int, []beneath.File, beneath.File, fileset.Opener) error = generation.Store.UnsealOne
var _ func(generation.Store, int, []beneath.File, ...keylime.DropIn) error = generation.Store.Write
var _ func(generation.Store, int, string) (time.Time, error) = generation.Store.Written
var _ = generation.Told{}

func _(v string)            { x := generation.Told{Profile: v}; v = *same(&v, &x.Profile) }
func _(v keylime.Mode)      { x := generation.Told{Mode: v}; v = *same(&v, &x.Mode) }
func _(v []keylime.Setting) { x := generation.Told{Settings: v}; v = *same(&v, &x.Settings) }
func _(v int)               { x := generation.Told{UID: v}; v = *same(&v, &x.UID) }
func _(v int)               { x := generation.Told{GID: v}; v = *same(&v, &x.GID) }
func _(v []int)             { x := generation.Told{Groups: v}; v = *same(&v, &x.Groups) }

var _ func(generation.Told) (keylime.DropIn, bool) = generation.Told.Again
