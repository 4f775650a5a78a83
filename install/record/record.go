// SPDX-License-Identifier: Apache-2.0

// Package record holds what is written down of an installation, and how: the
// [Journal] of one that is not proven yet, by which the next process can take it
// back, and what was [Found] on the host before the first one.
//
// A record is one small file of JSON that root alone can write. It is written in one
// step and durably, and refused when it is not ours, not whole, or says what no
// version of ours has written: a record is read by root, and must not lead anywhere.
//
// The package never acts on what a record says, and never holds a key: of
// configuration only what stood there before.
package record

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"syscall"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// None is the number of no generation.
const None = -1

// Bounds of what is written down of an installation.
const (
	MaxSize       = 1 << 20 // bytes
	MaxNumber     = 999999
	MaxFiles      = 256 // of a set, its manifest not counted
	MaxEntries    = 64  // of each list in a record
	maxPathLength = 4096
)

// namePattern is what a record may name a service or component by.
var namePattern = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,62}$`)

// IsName reports that name can be that of a service or component.
func IsName(name string) bool { return namePattern.MatchString(name) }

// IsFileName reports that name can be that of a file in a folder.
func IsFileName(name string) bool {
	return name != "" && name != "." && name != ".." && len(name) <= 255 && !strings.ContainsAny(name, "/\x00")
}

// isGenerationNumber reports that n can be the number of a generation, or of none.
func isGenerationNumber(n int) bool { return n >= None && n <= MaxNumber }

func validOwnership(mode uint32, uid, gid int) bool { return mode <= 0o7777 && uid >= 0 && gid >= 0 }

// A Record is written down beside or in a generation. Check refuses what we never write.
type Record interface{ Check() error }

// Write writes a record, for root only, in one step and durably.
func Write(dir *safefs.Dir, name string, r Record) error {
	data, err := Encode(r)
	if err != nil {
		return err
	}
	if err := dir.ReplaceBy(dir, name+".new", File(name, data)); err != nil {
		return err
	}
	return dir.Sync()
}

// File is a record as a file, for root only.
func File(name string, data []byte) safefs.File {
	return safefs.File{Name: name, Mode: 0o600, UID: os.Geteuid(), GID: os.Getegid(), Content: data}
}

// Encode writes a record as text that Read will take.
func Encode(r Record) ([]byte, error) {
	data, err := json.MarshalIndent(r, "", " ")
	if err == nil && len(data) >= MaxSize {
		err = fmt.Errorf("record of more than %d bytes", MaxSize)
	}
	return append(data, '\n'), err
}

// Read reads a record that is ours and whole; a missing one is fs.ErrNotExist.
func Read(dir *safefs.Dir, name string, r Record) error {
	f, err := dir.Read(name, MaxSize)
	if err != nil {
		return err
	}
	if f.UID != os.Geteuid() || f.Mode&0o022 != 0 {
		return fmt.Errorf("%s/%s can be written by others", dir.Path(), name)
	}
	err = Decode(f.Content, r)
	if err != nil && name == FoundName && parseVersion(f.Content) > FoundVersion {
		return errhint.Errorf("upgrade omen-agent again", "%s/%s: %w", dir.Path(), name, ErrNewer)
	}
	return err
}

// ErrNewer means that the record of the original files has a later format. Unlike a corrupt record it
// stays in place, because only that record says how to restore them.
var ErrNewer = errors.New("written by a newer omen-agent")

// parseVersion returns the version of a record of any format, or 0.
func parseVersion(data []byte) int {
	var header struct {
		Version int `json:"version"`
	}
	if err := json.Unmarshal(data, &header); err != nil {
		return 0
	}
	return header.Version
}

// Decode reads one record and nothing behind it, without a field that it does not have.
func Decode(data []byte, r Record) error {
	d := json.NewDecoder(bytes.NewReader(data))
	d.DisallowUnknownFields()
	if err := d.Decode(r); err != nil {
		return err
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return errors.New("more than one record")
	}
	return r.Check()
}

// Recall reads a record and reports whether it is there. A corrupt one is renamed to NAME.bad
// and logged: it must not stop a renewal. An error is the disk's, or ErrNewer.
func Recall(dir *safefs.Dir, name string, r Record, log *slog.Logger) (exists, corrupt bool, err error) {
	cause := Read(dir, name, r)
	if cause == nil || errors.Is(cause, fs.ErrNotExist) {
		return cause == nil, false, nil
	}
	if Unreadable(cause) || errors.Is(cause, ErrNewer) {
		return false, false, cause
	}
	_ = dir.Remove(name + ".bad") // if it stays, MoveAside picks another name
	movedTo, moveErr := dir.MoveAside(name, dir, name)
	log.Warn("corrupt state file moved", "path", cmp.Or(movedTo, dir.Path()+"/"+name), "cause", cause, "error", moveErr)
	return false, true, nil
}

// Unreadable reports whether a read failed for a reason that says nothing about the file, such as an
// I/O error or missing permissions. It is false for a file that is missing, corrupt or of the wrong type.
func Unreadable(err error) bool {
	errno, ok := errors.AsType[syscall.Errno](err)
	return ok && errno != syscall.ENOENT && errno != syscall.ELOOP && errno != syscall.EISDIR && errno != syscall.ENXIO
}

// Forget removes a record, durably.
func Forget(dir *safefs.Dir, name string) error {
	if err := dir.Remove(name); err != nil {
		return err
	}
	return dir.Sync()
}
