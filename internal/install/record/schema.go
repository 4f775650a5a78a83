// SPDX-License-Identifier: Apache-2.0

package record

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// The file name and format version of the install journal, which is stored next to the generations.
const (
	JournalName    = "journal"
	JournalVersion = 1
)

// Journal is written before an installation switches anything. It is removed once the new
// generation is verified or the rollback is complete. A leftover journal therefore indicates an
// interrupted installation: only From is verified, and the listed services may have loaded other
// files.
type Journal struct {
	Version int `json:"version"`
	From    int `json:"from"` // last verified generation, or None
	To      int `json:"to"`   // generation being installed
	// Adopted is the generation number of the adopted original directory, or None. Current versions
	// of omen-agent always write None.
	Adopted  int              `json:"adopted"`
	LinkMade bool             `json:"link_made"`
	Written  []keylime.Change `json:"written"`  // configuration changes that a rollback has to undo
	Outputs  []Link           `json:"outputs"`  // symlinks that the installation creates
	Services []string         `json:"services"` // profile names of the affected services
	Reload   *Reload          `json:"reload,omitempty"`
}

// Reload describes a reload command that was still running when its installation released the lock.
// After the command has exited, the agent finishes the installation or its rollback.
type Reload struct {
	Command string       `json:"command"` // the program, and any recorded arguments, separated by NUL
	Began   time.Time    `json:"began"`
	Was     int          `json:"was"`   // generation that was current before the installation, or None
	Fresh   bool         `json:"fresh"` // whether the generation being installed is newly written
	Before  ServiceState `json:"before"`
}

// ServiceState is the state of a service before the installation changed anything. Silent is true
// if the service was not listening, and Served is true if it presented the installed certificate.
type ServiceState struct {
	Activity string `json:"activity,omitempty"`
	Silent   bool   `json:"silent,omitempty"`
	Served   bool   `json:"served,omitempty"`
	Leaf     []byte `json:"leaf,omitempty"` // DER certificate that the service presented
}

// Link is a symlink from a configured path to a file of the current set.
type Link struct {
	Path   string `json:"path"`
	Target string `json:"target"`
}

// Check returns an error if the journal has an unknown version or values that omen-agent never
// writes.
func (j *Journal) Check() error {
	switch {
	case j.Version != JournalVersion:
		return fmt.Errorf("journal has the unsupported version %d", j.Version)
	case !isGenerationNumber(j.From) || !isGenerationNumber(j.To) || j.To == None || !isGenerationNumber(j.Adopted):
		return errors.New("journal has an invalid generation number")
	case len(j.Written) > MaxEntries || len(j.Services) > MaxEntries:
		return errors.New("journal is too long")
	}
	if i := slices.IndexFunc(j.Services, func(s string) bool { return !IsName(s) }); i >= 0 {
		return fmt.Errorf("journal names an invalid service %q", j.Services[i])
	}
	for _, w := range j.Written {
		if err := checkChange(w); err != nil {
			return err
		}
	}
	return checkLinks(j.Outputs)
}

// checkChange returns an error if a change refers to a path outside of the configuration directory,
// or has an invalid mode or owner.
func checkChange(change keylime.Change) error {
	if !IsName(change.Component) || len(change.Places) > MaxEntries {
		return fmt.Errorf("record has an invalid component %q", change.Component)
	}
	for _, p := range change.Places {
		if !IsFileName(p.Name) || (p.Folder != "" && !IsFileName(p.Folder)) {
			return fmt.Errorf("record has an invalid file %q", p.Name)
		}
		for _, e := range []*keylime.Entry{p.Before, p.After} {
			if e != nil && !validOwnership(e.Mode, e.UID, e.GID) {
				return fmt.Errorf("record has an invalid mode or owner for %q", p.Name)
			}
		}
	}
	return nil
}

func checkLinks(links []Link) error {
	if len(links) > MaxEntries {
		return errors.New("record has too many links")
	}
	for _, l := range links {
		if !path.IsAbs(l.Path) || path.Clean(l.Path) != l.Path || len(l.Path) > maxPathLength || len(l.Target) > maxPathLength || strings.Contains(l.Path+l.Target, "\x00") {
			return fmt.Errorf("record has an invalid link %q", l.Path)
		}
	}
	return nil
}

// ForRollback returns a copy of changes without the new file contents, which a rollback does not
// need.
func ForRollback(changes []keylime.Change) []keylime.Change {
	var stripped []keylime.Change
	for _, w := range changes {
		w.Places = slices.Clone(w.Places)
		for i, p := range w.Places {
			if p.After != nil {
				after := *p.After
				after.Content = nil
				w.Places[i].After = &after
			}
		}
		stripped = append(stripped, w)
	}
	return stripped
}

// MayBePartlyApplied reports whether the interrupted installation may have left the configuration
// or the symlinks partly changed, such as an incomplete directory or a drop-in without its undo
// record. It returns false if j is nil.
func (j *Journal) MayBePartlyApplied() bool {
	if j == nil {
		return false
	}
	changesConfig := slices.ContainsFunc(j.Written, func(w keylime.Change) bool { return len(w.Places) > 0 })
	return changesConfig || len(j.Outputs) > 0 || j.From == None
}

// The file name and format version of the [Original] record, which is stored next to the
// generations.
const (
	OriginalName    = "found"
	OriginalVersion = 1
)

// ErrMoved means that the configured directory of a certificate set differs from the directory it
// is installed in.
var ErrMoved = errors.New("the directory of an installed certificate set cannot be changed")

// Original describes the state of the host before the first installation, which an uninstallation
// restores. The record is kept for as long as the certificate set is installed.
type Original struct {
	Version  int          `json:"version"`
	At       string       `json:"at,omitempty"`        // path at which the certificate set is installed
	Folder   *OriginalDir `json:"folder,omitempty"`    // original directory at that path, or nil
	MadeRoom bool         `json:"made_room,omitempty"` // whether omen-agent created the parent directory
	DropIns  []DropIn     `json:"drop_ins"`
	Outputs  []Link       `json:"outputs"`
	Services []Service    `json:"services"`
}

// OriginalDir describes the directory that existed before the first installation. The content of
// its files is stored in a generation, possibly with stricter modes.
type OriginalDir struct {
	Generation int            `json:"generation"`
	Mode       uint32         `json:"mode"`
	UID        int            `json:"uid"`
	GID        int            `json:"gid"`
	Files      []OriginalFile `json:"files"`
}

// OriginalFile records the mode and owner of a file in the original directory.
type OriginalFile struct {
	Name string `json:"name"`
	Mode uint32 `json:"mode"`
	UID  int    `json:"uid"`
	GID  int    `json:"gid"`
}

// DropIn records the file that originally existed under the name of a managed drop-in. File is nil
// if there was no such file.
type DropIn struct {
	Component string         `json:"component"`
	File      *keylime.Entry `json:"file,omitempty"`
}

// Service records whether a service was running when omen-agent first installed a certificate for
// it.
type Service struct {
	Profile string `json:"profile"`
	Ran     bool   `json:"ran"`
}

// Check returns an error if the record has an unknown version, or invalid paths, names, modes or
// owners.
func (o *Original) Check() error {
	if o.Version != OriginalVersion {
		return fmt.Errorf("record has the unsupported version %d", o.Version)
	}
	if o.At != "" && (!path.IsAbs(o.At) || path.Clean(o.At) != o.At || o.At == "/") {
		return fmt.Errorf("record has an invalid directory %q", o.At)
	}
	if len(o.DropIns) > MaxEntries || len(o.Services) > MaxEntries {
		return errors.New("record is too long")
	}
	for _, d := range o.DropIns {
		if !IsName(d.Component) || (d.File != nil && (d.File.IsFolder || !validOwnership(d.File.Mode, d.File.UID, d.File.GID))) {
			return fmt.Errorf("record has an invalid drop-in for %q", d.Component)
		}
	}
	if slices.ContainsFunc(o.Services, func(s Service) bool { return !IsName(s.Profile) }) {
		return errors.New("record names an invalid service")
	}
	if err := checkLinks(o.Outputs); err != nil {
		return err
	}
	return o.Folder.check()
}

func (d *OriginalDir) check() error {
	if d == nil {
		return nil
	}
	if !isGenerationNumber(d.Generation) || d.Generation == None || !validOwnership(d.Mode, d.UID, d.GID) || len(d.Files) > MaxFiles {
		return errors.New("record has an invalid directory")
	}
	for _, file := range d.Files {
		if !IsFileName(file.Name) || !validOwnership(file.Mode, file.UID, file.GID) {
			return fmt.Errorf("record has an invalid file %q", file.Name)
		}
	}
	return nil
}

// WithOriginalOwnership returns file with the mode and owner that it had in the original directory.
func (d *OriginalDir) WithOriginalOwnership(file safefs.File) safefs.File {
	if i := slices.IndexFunc(d.Files, func(w OriginalFile) bool { return w.Name == file.Name }); i >= 0 {
		file.Mode = d.Files[i].Mode
		file.UID = d.Files[i].UID
		file.GID = d.Files[i].GID
	}
	return file
}

// Generation returns the number of the generation that holds the original files, or None.
func (o *Original) Generation() int {
	if o == nil || o.Folder == nil {
		return None
	}
	return o.Folder.Generation
}

// DropIn returns the file that originally existed under the name of the component's drop-in, or nil
// if there was no such file. recorded is false if the record has no entry for the component.
func (o *Original) DropIn(component string) (file *keylime.Entry, recorded bool) {
	if o == nil {
		return nil, false
	}
	i := slices.IndexFunc(o.DropIns, func(d DropIn) bool { return d.Component == component })
	if i < 0 {
		return nil, false
	}
	return o.DropIns[i].File, true
}

// CheckPath returns [ErrMoved] if dir differs from the path at which the certificate set is
// installed. An uninstallation would otherwise restore the original files to the wrong path and
// leave a dangling symlink.
func (o *Original) CheckPath(dir string) error {
	if o == nil || o.At == "" || o.At == dir {
		return nil
	}
	return errhint.Errorf(`set directory = "`+o.At+`" again. To move the files, set directory in fleet.toml, stop the service, point it at the new directory, and run "omen apply --prune". Without fleet.toml, the directory cannot change while the certificate is installed`, "this set is installed at %s, not at %s: %w", o.At, dir, ErrMoved)
}

// DescribeDir returns the record of an original directory whose files were copied into the given
// generation.
func DescribeDir(number int, info safefs.Info, files []safefs.File) *OriginalDir {
	dir := &OriginalDir{Generation: number, Mode: info.Mode, UID: info.UID, GID: info.GID}
	for _, f := range files {
		dir.Files = append(dir.Files, OriginalFile{Name: f.Name, Mode: f.Mode, UID: f.UID, GID: f.GID})
	}
	return dir
}

// Merge adds the journal entries of an interrupted installation to j. It is unknown how much of
// that installation was undone, so a rollback has to undo it as well.
func (j *Journal) Merge(interrupted *Journal) {
	j.LinkMade = j.LinkMade || interrupted.LinkMade
	j.Written = mergeChanges(interrupted.Written, j.Written)
	j.Outputs = union(interrupted.Outputs, j.Outputs)
	j.Services = union(interrupted.Services, j.Services)
}

// mergeChanges combines two lists of changes. For an entry that both lists change, it keeps the
// earlier change, which holds the older content.
func mergeChanges(earlier, later []keylime.Change) []keylime.Change {
	merged := slices.Clone(earlier)
	for _, w := range later {
		i := slices.IndexFunc(merged, func(e keylime.Change) bool { return e.Component == w.Component })
		if i < 0 {
			merged = append(merged, w)
			continue
		}
		existing := &merged[i]
		existing.Changed = existing.Changed || w.Changed
		existing.Places = slices.Clone(existing.Places)
		for _, p := range w.Places {
			if !slices.ContainsFunc(existing.Places, func(k keylime.EntryChange) bool { return k.Folder == p.Folder && k.Name == p.Name }) {
				existing.Places = append(existing.Places, p)
			}
		}
	}
	return merged
}

// union returns the elements of a, followed by the elements of b that are not in a.
func union[T comparable](a, b []T) []T {
	return append(slices.Clone(a), slices.DeleteFunc(slices.Clone(b), func(item T) bool { return slices.Contains(a, item) })...)
}
