// SPDX-License-Identifier: Apache-2.0

package record

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// The journal, beside the generations.
const (
	JournalName    = "journal"
	JournalVersion = 1
)

// Journal is written before an installation switches anything, and removed when the new set is
// proven or everything is as before. A journal that is there tells of an interrupted one: only
// From is proven, and its services may have something else in memory.
type Journal struct {
	Version  int               `json:"version"`
	From     int               `json:"from"`    // the proven set, -1 for none
	To       int               `json:"to"`      // the set to be proven
	Adopted  int               `json:"adopted"` // the copy of the folder that the link replaces, -1 for none
	LinkMade bool              `json:"link_made"`
	Written  []keylime.Written `json:"written"`  // the way back to the configuration that goes with From
	Outputs  []Link            `json:"outputs"`  // links made
	Services []string          `json:"services"` // by profile
	Reload   *Reload           `json:"reload,omitempty"`
}

// Reload is a command that had not ended yet when its installation gave way to others. When it
// has ended, the installation, or the way back from it, is finished.
type Reload struct {
	Command string    `json:"command"`
	Began   time.Time `json:"began"`
	Was     int       `json:"was"`   // the set that was current, -1 for none
	Fresh   bool      `json:"fresh"` // the set to be proven was not there before
	Before  Before    `json:"before"`
}

// Before is how the service was before anything changed.
type Before struct {
	Activity string `json:"activity,omitempty"`
	Silent   bool   `json:"silent,omitempty"`
	Served   bool   `json:"served,omitempty"`
	Leaf     []byte `json:"leaf,omitempty"` // that it showed, DER
}

// Link is a link at a configured path, to a file of the current set.
type Link struct {
	Path   string `json:"path"`
	Target string `json:"target"`
}

// Check refuses what no installation of ours can have begun.
func (j *Journal) Check() error {
	switch {
	case j.Version != JournalVersion:
		return fmt.Errorf("journal of version %d", j.Version)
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

// checkChange refuses what leads out of the configuration's directory, or has odd rights.
func checkChange(w keylime.Written) error {
	if !IsName(w.Component) || len(w.Places) > MaxEntries {
		return fmt.Errorf("record has an invalid component %q", w.Component)
	}
	for _, p := range w.Places {
		if !IsFileName(p.Name) || p.Folder != "" && !IsFileName(p.Folder) {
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

// WayBack is what it takes to undo changes: not what they write.
func WayBack(changes []keylime.Written) []keylime.Written {
	var stripped []keylime.Written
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

// Unsettled reports that the configuration, or links, may be in the middle of a
// change: half a folder, a drop-in without its record.
func (j *Journal) Unsettled() bool {
	if j == nil {
		return false
	}
	changesConfig := slices.ContainsFunc(j.Written, func(w keylime.Written) bool { return len(w.Places) > 0 })
	return changesConfig || len(j.Outputs) > 0 || j.From == None
}

// The record of what was found, beside the generations.
const (
	FoundName    = "found"
	FoundVersion = 1
)

// ErrMoved means that a set is installed at another folder than is configured.
var ErrMoved = errors.New("the folder of an installed set cannot change")

// Found is how the host was before our first installation: what Uninstall puts
// back. It is kept as long as anything of ours is installed.
type Found struct {
	Version  int       `json:"version"`
	At       string    `json:"at,omitempty"`        // where the link is
	Folder   *Folder   `json:"folder,omitempty"`    // nil: nothing stood where the link is
	MadeRoom bool      `json:"made_room,omitempty"` // nor was there a directory for it
	DropIns  []DropIn  `json:"drop_ins"`
	Outputs  []Link    `json:"outputs"`
	Services []Service `json:"services"`
}

// Folder is the original folder. Its files are in a
// generation, whose modes may be stricter.
type Folder struct {
	Generation int          `json:"generation"`
	Mode       uint32       `json:"mode"`
	UID        int          `json:"uid"`
	GID        int          `json:"gid"`
	Files      []FolderFile `json:"files"`
}

// FolderFile is a file of that folder, as it was.
type FolderFile struct {
	Name string `json:"name"`
	Mode uint32 `json:"mode"`
	UID  int    `json:"uid"`
	GID  int    `json:"gid"`
}

// DropIn is what stood under the name of our drop-in; nil is nothing.
type DropIn struct {
	Component string         `json:"component"`
	File      *keylime.Entry `json:"file,omitempty"`
}

// Service is one that was met, and whether it ran then.
type Service struct {
	Profile string `json:"profile"`
	Ran     bool   `json:"ran"`
}

// Check refuses what would lead anywhere but to what we found.
func (f *Found) Check() error {
	if f.Version != FoundVersion {
		return fmt.Errorf("record of version %d", f.Version)
	}
	if f.At != "" && (!path.IsAbs(f.At) || path.Clean(f.At) != f.At || f.At == "/") {
		return fmt.Errorf("record has an invalid folder %q", f.At)
	}
	if len(f.DropIns) > MaxEntries || len(f.Services) > MaxEntries {
		return errors.New("record is too long")
	}
	for _, d := range f.DropIns {
		if !IsName(d.Component) || d.File != nil && (d.File.IsFolder || !validOwnership(d.File.Mode, d.File.UID, d.File.GID)) {
			return fmt.Errorf("record has an invalid drop-in for %q", d.Component)
		}
	}
	if slices.ContainsFunc(f.Services, func(s Service) bool { return !IsName(s.Profile) }) {
		return errors.New("record names an invalid service")
	}
	if err := checkLinks(f.Outputs); err != nil {
		return err
	}
	return f.Folder.check()
}

func (f *Folder) check() error {
	if f == nil {
		return nil
	}
	if !isGenerationNumber(f.Generation) || f.Generation == None || !validOwnership(f.Mode, f.UID, f.GID) || len(f.Files) > MaxFiles {
		return errors.New("record has an invalid folder")
	}
	for _, file := range f.Files {
		if !IsFileName(file.Name) || !validOwnership(file.Mode, file.UID, file.GID) {
			return fmt.Errorf("record has an invalid file %q", file.Name)
		}
	}
	return nil
}

// AsFound gives a file of the folder the mode and owner that it had.
func (f *Folder) AsFound(file safefs.File) safefs.File {
	if i := slices.IndexFunc(f.Files, func(w FolderFile) bool { return w.Name == file.Name }); i >= 0 {
		file.Mode, file.UID, file.GID = f.Files[i].Mode, f.Files[i].UID, f.Files[i].GID
	}
	return file
}

// ByHand returns the number of the generation with the original files, or None.
func (f *Found) ByHand() int {
	if f == nil || f.Folder == nil {
		return None
	}
	return f.Folder.Generation
}

// DropIn is what stood under the name of our drop-in; known: it was written down.
func (f *Found) DropIn(component string) (file *keylime.Entry, recorded bool) {
	if f == nil {
		return nil, false
	}
	i := slices.IndexFunc(f.DropIns, func(d DropIn) bool { return d.Component == component })
	if i < 0 {
		return nil, false
	}
	return f.DropIns[i].File, true
}

// Moved refuses another folder than the link is at: what stood there would be put
// back in the wrong place, and a link would stay behind that leads nowhere.
func (f *Found) Moved(dir string) error {
	if f == nil || f.At == "" || f.At == dir {
		return nil
	}
	return errhint.Errorf("go back to folder = \""+f.At+"\", then omen-agent uninstall; after that change it", "this set is installed at %s, not at %s: %w", f.At, dir, ErrMoved)
}

// Describe is the record of a folder whose files are in a generation.
func Describe(number int, info safefs.Info, files []safefs.File) *Folder {
	dir := &Folder{Generation: number, Mode: info.Mode, UID: info.UID, GID: info.GID}
	for _, f := range files {
		dir.Files = append(dir.Files, FolderFile{Name: f.Name, Mode: f.Mode, UID: f.UID, GID: f.GID})
	}
	return dir
}

// Continues merges the journal of an interrupted change into j. A rollback then returns to where
// that change began, since it is unknown how much of it was undone.
func (j *Journal) Continues(interrupted *Journal) {
	j.LinkMade = j.LinkMade || interrupted.LinkMade
	j.Written = mergeChanges(interrupted.Written, j.Written)
	j.Outputs = union(interrupted.Outputs, j.Outputs)
	j.Services = union(interrupted.Services, j.Services)
}

// mergeChanges adds what later changes first touched to earlier ones.
func mergeChanges(earlier, later []keylime.Written) []keylime.Written {
	merged := slices.Clone(earlier)
	for _, w := range later {
		i := slices.IndexFunc(merged, func(e keylime.Written) bool { return e.Component == w.Component })
		if i < 0 {
			merged = append(merged, w)
			continue
		}
		existing := &merged[i]
		existing.Changed = existing.Changed || w.Changed
		existing.Places = slices.Clone(existing.Places)
		for _, p := range w.Places {
			if !slices.ContainsFunc(existing.Places, func(k keylime.Place) bool { return k.Folder == p.Folder && k.Name == p.Name }) {
				existing.Places = append(existing.Places, p)
			}
		}
	}
	return merged
}

// union lists everything once.
func union[T comparable](a, b []T) []T {
	return append(slices.Clone(a), slices.DeleteFunc(slices.Clone(b), func(item T) bool { return slices.Contains(a, item) })...)
}
