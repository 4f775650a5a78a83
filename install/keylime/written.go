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

// tempName is where a file is written before it is renamed into its place; beside
// conf.d, on the same file system, where Keylime does not look.
const tempName = ".omen-dropin.new"

// Written is what changes on the disk for one component, and what stood there. It can be kept
// as JSON at any time, and holds whatever the files hold: passwords too.
type Written struct {
	Component string  `json:"component"` // names whose configuration this is
	Changed   bool    `json:"changed"`   // what the component reads is not what it was
	Places    []Place `json:"places"`    // in the order in which they change
}

// Place is one entry in ConfigDir or in a folder there; nil is none.
type Place struct {
	Folder string `json:"folder,omitempty"`
	Name   string `json:"name"`
	Before *Entry `json:"before,omitempty"`
	After  *Entry `json:"after,omitempty"`
}

// Entry is a file or a folder.
type Entry struct {
	IsFolder bool   `json:"is_folder,omitempty"`
	Mode     uint32 `json:"mode"` // permission bits
	UID      int    `json:"uid"`
	GID      int    `json:"gid"`
	Content  []byte `json:"content,omitempty"`
}

// Apply makes the change; config is ConfigDir. It may be repeated.
func (w Written) Apply(config *safefs.Dir) error {
	for _, p := range w.Places {
		if err := p.write(config, p.After); err != nil {
			return err
		}
	}
	return nil
}

// Undo restores the earlier files, also after a partial Apply. It can be repeated. Like Apply it
// stops at the first failure: a main file must not be replaced before its backup exists again.
func (w Written) Undo(config *safefs.Dir) error {
	for _, p := range slices.Backward(w.Places) {
		if err := p.write(config, p.Before); err != nil {
			return err
		}
	}
	return nil
}

func (p Place) isDir() bool {
	return p.Before != nil && p.Before.IsFolder || p.After != nil && p.After.IsFolder
}

// write makes e stand in the place.
func (p Place) write(config *safefs.Dir, e *Entry) error {
	dir := config
	if p.Folder != "" {
		subdir, err := config.Sub(p.Folder)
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
	case p.isDir() && e != nil:
		return ensureDir(dir, p.Name, e)
	case p.isDir(): // it stays if it has other files by now
		if err := dir.RemoveIfEmpty(p.Name); err != nil {
			return err
		}
		return dir.Sync()
	case e == nil:
		if err := dir.Remove(p.Name); err != nil {
			return err
		}
		return dir.Sync()
	}
	if current, err := readEntry(dir, p.Name); err == nil && (Place{Before: current, After: e}).isNoOp() {
		return nil
	}
	if err := dir.ReplaceBy(config, tempName, safefs.File{Name: p.Name, Mode: e.Mode, UID: e.UID, GID: e.GID, Content: e.Content}); err != nil {
		return err
	}
	if err := dir.Sync(); err != nil {
		return err
	}
	return config.Sync()
}

func ensureDir(dir *safefs.Dir, name string, e *Entry) error {
	created, err := dir.Make(name, e.Mode, e.UID, e.GID)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer created.Close()
	return dir.Sync()
}

// sameContent reports that two entries read the same.
func (e *Entry) sameContent(other *Entry) bool {
	if e == nil || other == nil {
		return e == other
	}
	return e.IsFolder == other.IsFolder && (e.IsFolder || bytes.Equal(e.Content, other.Content))
}

// readEntry returns what stands at a name, nil for nothing.
func readEntry(dir *safefs.Dir, name string) (*Entry, error) {
	f, err := dir.Read(name, maxConfigSize)
	if err != nil {
		return nil, safefs.IgnoreAbsent(err)
	}
	return &Entry{Mode: f.Mode & 0o777, UID: f.UID, GID: f.GID, Content: f.Content}, nil
}

// undoRecord is what it takes to leave a component as it was found. It lies beside the main file,
// hidden, for root alone; with nothing to remember there is none.
type undoRecord struct {
	Folder bool          `json:"folder,omitempty"` // conf.d is ours
	Edit   *mainFileEdit `json:"edit,omitempty"`   // v0.2.0 or earlier put settings of ours into the main file
}

// mainFileEdit is what those versions did to a main file.
type mainFileEdit struct {
	Backup string   `json:"backup,omitempty"` // the main file as it was found; "": there was none here
	Keys   []string `json:"keys"`             // what we set
	Wrote  string   `json:"wrote,omitempty"`  // SHA-256 of backup with these keys; "": others have changed more than them since
}

func mainFileName(component string) string  { return component + ".conf" }
func dropInDirName(component string) string { return component + ".conf.d" }
func recordName(component string) string    { return "." + component + ".conf.omen" }

// maxRecordSize bounds a record, in bytes.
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
		return e, r, errhint.Errorf("set "+mainFileName(component)+" right by hand from its backup, then remove "+path, "record %s: %w", path, err)
	}
	return e, r, nil
}

// check refuses what we never write: Keylime owns the folder, and a name becomes a path.
func (r undoRecord) check(component string) error {
	if b := cmp.Or(r.Edit, &mainFileEdit{}).Backup; b != "" && (!strings.HasPrefix(b, mainFileName(component)+".backup-") || strings.Contains(b, "/")) {
		return fmt.Errorf("%q is no backup", b)
	}
	return nil
}

// encode is the record as a file, nil for nothing to remember. The same keeps its bytes.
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
