// SPDX-License-Identifier: Apache-2.0

// Package beneath keeps the import path of an earlier release working.
//
// Deprecated: This package is an implementation detail of package install. It gets no new features.
package beneath

import (
	"io"
	"io/fs"
	"os"

	"funlab.casa/omen/internal/util/safefs"
)

// Aside is an alias for [safefs.AsideMover].
type Aside = safefs.AsideMover

// Dir is an alias for [safefs.Dir].
type Dir = safefs.Dir

// Open calls [safefs.Open].
func Open(root, path string) (*Dir, error) { return safefs.Open(root, path) }

// Kind is an alias for [safefs.Kind].
type Kind = safefs.Kind

// Absent is an alias for [safefs.Absent].
const Absent = safefs.Absent

// Plain is an alias for [safefs.RegularFile].
const Plain = safefs.RegularFile

// Folder is an alias for [safefs.Directory].
const Folder = safefs.Directory

// Link is an alias for [safefs.Symlink].
const Link = safefs.Symlink

// Other is an alias for [safefs.Other].
const Other = safefs.Other

// Info is an alias for [safefs.Info].
type Info = safefs.Info

// Protected calls [safefs.FindImmutable].
func Protected(name string) string { return safefs.FindImmutable(name) }

// IgnoreAbsent calls [safefs.IgnoreNotExist].
func IgnoreAbsent(err error) error { return safefs.IgnoreNotExist(err) }

// CannotExchange calls [safefs.IsExchangeUnsupported].
func CannotExchange(err error) bool { return safefs.IsExchangeUnsupported(err) }

// ErrNotPlain is an alias for [safefs.ErrUnsafeFile].
var ErrNotPlain = safefs.ErrUnsafeFile

// ErrTooLarge is an alias for [safefs.ErrTooLarge].
var ErrTooLarge = safefs.ErrTooLarge

// File is an alias for [safefs.File].
type File = safefs.File

// ReadFile calls [safefs.ReadFile].
func ReadFile(path string, limit int64) ([]byte, error) { return safefs.ReadFile(path, limit) }

// ReadVetted calls [safefs.ReadFileChecked].
func ReadVetted(path string, limit int64, vet func(fs.FileInfo) error) ([]byte, fs.FileInfo, error) {
	return safefs.ReadFileChecked(path, limit, vet)
}

// ReadAll calls [safefs.ReadAll].
func ReadAll(from io.Reader, limit int64) ([]byte, error) { return safefs.ReadAll(from, limit) }

// WriteFile calls [safefs.WriteFile].
func WriteFile(path string, content []byte, mode uint32) error {
	return safefs.WriteFile(path, content, mode)
}

// WriteFileSynced calls [safefs.WriteFileSynced].
func WriteFileSynced(path string, content []byte, mode uint32) error {
	return safefs.WriteFileSynced(path, content, mode)
}

// OverwriteVetted calls [safefs.OverwriteChecked].
func OverwriteVetted(path string, content []byte, vet func(fs.FileInfo) error) error {
	return safefs.OverwriteChecked(path, content, vet)
}

// Inside calls [safefs.OpenInRoot].
func Inside(root int, name string, flags int) (int, error) {
	return safefs.OpenInRoot(root, name, flags)
}

// ReadInside calls [safefs.ReadFileInRoot].
func ReadInside(root int, name string, limit int64) ([]byte, error) {
	return safefs.ReadFileInRoot(root, name, limit)
}

// OpenPlain calls [safefs.OpenNoSymlinks].
func OpenPlain(path string) (*Dir, error) { return safefs.OpenNoSymlinks(path) }

// ErrUntrusted is an alias for [safefs.ErrUntrusted].
var ErrUntrusted = safefs.ErrUntrusted

// Follow calls [safefs.ResolveTrusted].
func Follow(root, path string) (at string, left []string, err error) {
	return safefs.ResolveTrusted(root, path)
}

// OwnedByRoot calls [safefs.CheckRootOwned].
func OwnedByRoot(path string, info os.FileInfo) error { return safefs.CheckRootOwned(path, info) }
