// SPDX-License-Identifier: Apache-2.0

// Package record defines, reads and writes the state files of an installation. Start with the two
// types in schema.go. [Journal] describes an installation that has not been verified yet, so that a
// later process can roll it back. [Original] describes the host before the first installation.
//
// A record is a small JSON file that only root can write. [Write] replaces it atomically and
// durably. Because root acts on the names and paths in a record, [Read] rejects a record that other
// users could have written, that is truncated, or that has values that omen-agent never writes.
//
// The package never acts on a record's content. Records never contain keys, and of configuration
// files they contain only the previous content.
package record

import (
	"cmp"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"regexp"
	"strings"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// None is the generation number that means "no generation".
const None = -1

// Limits on the content of a record.
const (
	MaxSize       = 1 << 20 // size of a record, in bytes
	MaxNumber     = 999999
	MaxFiles      = 256 // files in a certificate set, not counting its manifest
	MaxEntries    = 64  // entries in each list of a record
	maxPathLength = 4096
)

// namePattern matches valid names of services and components.
var namePattern = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,62}$`)

// IsName reports whether name is a valid name for a service or component.
func IsName(name string) bool { return namePattern.MatchString(name) }

// IsFileName reports whether name is a valid file name without a directory part.
func IsFileName(name string) bool {
	return name != "" && name != "." && name != ".." && len(name) <= 255 && !strings.ContainsAny(name, "/\x00")
}

// isGenerationNumber reports whether n is a valid generation number or None.
func isGenerationNumber(n int) bool { return n >= None && n <= MaxNumber }

func validOwnership(mode uint32, uid, gid int) bool { return mode <= 0o7777 && uid >= 0 && gid >= 0 }

// A Record is a JSON state file that is stored in or next to a generation. Its Check method returns
// an error for values that omen-agent never writes.
type Record interface{ Check() error }

// Write atomically and durably writes a record with mode 0600.
func Write(dir *safefs.Dir, name string, r Record) error {
	data, err := Encode(r)
	if err != nil {
		return err
	}
	if err := dir.ReplaceVia(dir, name+".new", File(name, data)); err != nil {
		return err
	}
	return dir.Sync()
}

// File returns a file with the given content and the owner and mode of a record.
func File(name string, data []byte) safefs.File {
	return safefs.File{Name: name, Mode: 0o600, UID: os.Geteuid(), GID: os.Getegid(), Content: data}
}

// Encode encodes a record as JSON. It fails if the result is too large for [Read].
func Encode(r Record) ([]byte, error) {
	data, err := json.MarshalIndent(r, "", " ")
	if err == nil && len(data) >= MaxSize {
		err = fmt.Errorf("record of more than %d bytes", MaxSize)
	}
	return append(data, '\n'), err
}

// Read reads and validates a record. The file must be owned by the current user and must not be
// writable by other users. If the file is missing, the error wraps [fs.ErrNotExist].
func Read(dir *safefs.Dir, name string, r Record) error {
	f, err := dir.Read(name, MaxSize)
	if err != nil {
		return err
	}
	if f.UID != os.Geteuid() || f.Mode&0o022 != 0 {
		return fmt.Errorf("%s/%s is writable by other users", dir.Path(), name)
	}
	err = Decode(f.Content, r)
	if err != nil && name == OriginalName && parseVersion(f.Content) > OriginalVersion {
		return errhint.Errorf("upgrade omen-agent to the version that wrote the file", "%s/%s: %w", dir.Path(), name, ErrNewer)
	}
	return err
}

// ErrNewer means that the [Original] record has a newer format. Unlike a corrupt record, it is not
// moved aside, because it is the only description of how to restore the original files.
var ErrNewer = errors.New("written by a newer omen-agent")

// parseVersion returns the version field of a record in any format, or 0 if the record cannot be
// parsed.
func parseVersion(data []byte) int {
	var header struct {
		Version int `json:"version"`
	}
	if err := json.Unmarshal(data, &header); err != nil {
		return 0
	}
	return header.Version
}

// Decode parses and validates a record. It rejects unknown fields and trailing data.
func Decode(data []byte, r Record) error {
	if err := jsonv2.Unmarshal(data, r, jsonv2.RejectUnknownMembers(true)); err != nil {
		return err
	}
	return r.Check()
}

// Load reads a record and reports whether it exists. A corrupt record must not block renewals, so
// Load renames it to NAME.bad, logs a warning and sets corrupt. The only errors are failures to
// read the file and [ErrNewer].
func Load(dir *safefs.Dir, name string, r Record, log *slog.Logger) (exists, corrupt bool, err error) {
	cause := Read(dir, name, r)
	if cause == nil || errors.Is(cause, fs.ErrNotExist) {
		return cause == nil, false, nil
	}
	if safefs.Unreadable(cause) || errors.Is(cause, ErrNewer) {
		return false, false, cause
	}
	_ = dir.Remove(name + ".bad") // if the old file remains, MoveAside picks another name
	movedTo, moveErr := dir.MoveAside(name, dir, name)
	log.Warn("moved a corrupt state file aside", "path", cmp.Or(movedTo, dir.Path()+"/"+name), "cause", cause, "error", moveErr)
	return false, true, nil
}

// Remove durably removes a record.
func Remove(dir *safefs.Dir, name string) error {
	if err := dir.Remove(name); err != nil {
		return err
	}
	return dir.Sync()
}
