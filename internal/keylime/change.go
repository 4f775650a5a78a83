// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// tempName is the name under which a file is written before it is renamed into place. The file is
// created in ConfigDir, which is on the same file system as conf.d but is not scanned by Keylime.
const tempName = ".omen-dropin.new"

// Change describes a change to one component's configuration files, including their previous
// content. It can be stored as JSON at any time. It contains the full content of the files, which
// may include passwords.
type Change struct {
	Component string        `json:"component"` // the Keylime component being configured
	Changed   bool          `json:"changed"`   // whether a file that the component reads changes
	Places    []EntryChange `json:"places"`    // the changed entries, in the order they are applied
}

// EntryChange is a change to one entry in ConfigDir, or in its subdirectory Folder. Before or After
// is nil if the entry does not exist at that point.
type EntryChange struct {
	Folder string `json:"folder,omitempty"`
	Name   string `json:"name"`
	Before *Entry `json:"before,omitempty"`
	After  *Entry `json:"after,omitempty"`
}

// Entry describes a file or a directory.
type Entry struct {
	IsFolder bool   `json:"is_folder,omitempty"`
	Mode     uint32 `json:"mode"` // permission bits
	UID      int    `json:"uid"`
	GID      int    `json:"gid"`
	Content  []byte `json:"content,omitempty"`
}

// Apply performs the change, and is idempotent. config must be an open handle to ConfigDir.
func (c Change) Apply(config *safefs.Dir) error {
	for _, p := range c.Places {
		if err := p.write(config, p.After); err != nil {
			return err
		}
	}
	return nil
}

// Undo restores the previous files, even after a partial Apply, and is idempotent. Like Apply, it
// stops at the first failure. Continuing could overwrite a main configuration file whose backup has
// not been recreated.
func (c Change) Undo(config *safefs.Dir) error {
	for _, p := range slices.Backward(c.Places) {
		if err := p.write(config, p.Before); err != nil {
			return err
		}
	}
	return nil
}

func (c EntryChange) isDir() bool {
	return (c.Before != nil && c.Before.IsFolder) || (c.After != nil && c.After.IsFolder)
}

// write durably sets the entry to e, or removes the entry if e is nil.
func (c EntryChange) write(config *safefs.Dir, e *Entry) error {
	dir := config
	if c.Folder != "" {
		subdir, err := config.OpenSubdir(c.Folder)
		if errors.Is(err, fs.ErrNotExist) && e == nil {
			return nil
		}
		if err != nil {
			return err
		}
		defer subdir.Close()
		dir = subdir
	}
	switch {
	case c.isDir() && c.Before != nil && c.After != nil && !c.isNoOp():
		return setDirOwner(dir, c.Name, e)
	case c.isDir() && e != nil:
		return ensureDir(dir, c.Name, e)
	case c.isDir(): // remove the directory, unless other files were added to it
		if err := dir.RemoveDirIfEmpty(c.Name); err != nil {
			return err
		}
		return dir.Sync()
	case e == nil:
		if err := dir.Remove(c.Name); err != nil {
			return err
		}
		return dir.Sync()
	}
	if current, err := readEntry(dir, c.Name); err == nil && (EntryChange{Before: current, After: e}).isNoOp() {
		return nil
	}
	if err := dir.ReplaceVia(config, tempName, safefs.File{Name: c.Name, Mode: e.Mode, UID: e.UID, GID: e.GID, Content: e.Content}); err != nil {
		return err
	}
	if err := dir.Sync(); err != nil {
		return err
	}
	return config.Sync()
}

func ensureDir(dir *safefs.Dir, name string, e *Entry) error {
	created, err := dir.Mkdir(name, e.Mode, e.UID, e.GID)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer created.Close()
	return dir.Sync()
}

// setDirOwner does not follow a symlink.
func setDirOwner(parent *safefs.Dir, name string, e *Entry) error {
	if err := ensureDir(parent, name, e); err != nil {
		return err
	}
	dir, err := parent.OpenSubdir(name)
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := dir.Chown(e.Mode, e.UID, e.GID); err != nil {
		return err
	}
	return dir.Sync()
}

// sameContent reports whether two entries have the same type and content. It ignores mode and
// owner.
func (e *Entry) sameContent(other *Entry) bool {
	if e == nil || other == nil {
		return e == other
	}
	return e.IsFolder == other.IsFolder && (e.IsFolder || bytes.Equal(e.Content, other.Content))
}

// readEntry reads the named file. It returns nil if the file does not exist.
func readEntry(dir *safefs.Dir, name string) (*Entry, error) {
	f, err := dir.Read(name, maxConfigSize)
	if err != nil {
		return nil, safefs.IgnoreNotExist(err)
	}
	return &Entry{Mode: f.Mode & 0o777, UID: f.UID, GID: f.GID, Content: f.Content}, nil
}

// undoRecord holds the information needed to restore a component's original configuration. It is
// stored in a hidden, root-only file next to the main configuration file. An empty record is not
// stored.
type undoRecord struct {
	Folder bool          `json:"folder,omitempty"` // whether omen-agent created conf.d
	Edit   *mainFileEdit `json:"edit,omitempty"`   // set if v0.2.0 or earlier edited the main configuration file
}

// mainFileEdit describes how v0.2.0 or earlier edited a main configuration file.
type mainFileEdit struct {
	// Backup is the name of the copy of the original main configuration file. It is empty if
	// ConfigDir had no main file.
	Backup string `json:"backup,omitempty"`
	// Keys lists the settings that omen-agent changed.
	Keys []string `json:"keys"`
	// Wrote is the SHA-256 hash of the original file after omen-agent changed Keys. It is empty if
	// the operator has also changed other lines.
	Wrote string `json:"wrote,omitempty"`
}

func mainFileName(component string) string  { return component + ".conf" }
func dropInDirName(component string) string { return component + ".conf.d" }
func recordName(component string) string    { return "." + component + ".conf.omen" }

// maxRecordSize is the maximum size of an undo record, in bytes.
const maxRecordSize = 16 << 10

func readRecord(config *safefs.Dir, component string) (*Entry, undoRecord, error) {
	var r undoRecord
	e, err := readEntry(config, recordName(component))
	if err != nil || e == nil {
		return nil, r, err
	}
	if len(e.Content) > maxRecordSize {
		err = errors.New("too large")
	} else if err = json.Unmarshal(e.Content, &r); err == nil {
		err = r.check(component)
	}
	if err != nil {
		path := config.Path() + "/" + recordName(component)
		return e, r, errhint.Errorf("restore "+mainFileName(component)+" by hand from its backup, and then remove "+path, "record %s: %w", path, err)
	}
	return e, r, nil
}

// check validates the backup's file name, which is later used as a path. The record is untrusted,
// because Keylime's user may own its directory, and could forge it.
func (r undoRecord) check(component string) error {
	if b := cmp.Or(r.Edit, &mainFileEdit{}).Backup; b != "" && (!strings.HasPrefix(b, mainFileName(component)+".backup-") || strings.Contains(b, "/")) {
		return fmt.Errorf("%q is not the name of a backup", b)
	}
	return nil
}

// encode returns the record as a file entry, or nil if the record is empty. If the content equals
// that of old, it returns old.
func (r undoRecord) encode(old *Entry) (*Entry, error) {
	if !r.Folder && r.Edit == nil {
		return nil, nil
	}
	data, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	data = append(data, '\n')
	if old != nil && bytes.Equal(old.Content, data) {
		return old, nil
	}
	return &Entry{Mode: 0o600, UID: os.Geteuid(), GID: os.Getegid(), Content: data}, nil
}

func sha256Hex(data []byte) string { return fmt.Sprintf("%x", sha256.Sum256(data)) }
