// SPDX-License-Identifier: Apache-2.0

package install

import (
	"bytes"
	"cmp"
	"path"
	"slices"
	"time"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// checkedDropIns returns the settings for Keylime's components. It refuses what would override them,
// and logs other mistakes in Keylime's configuration.
func checkedDropIns(f *found) ([]keylime.DropIn, error) {
	drops, findings, err := examineDropIns(f)
	for _, finding := range findings {
		if !finding.Stops {
			f.site.Log.Warn("Keylime's configuration", "error", finding.Err, "hint", errhint.Of(finding.Err))
		}
	}
	if err != nil {
		return drops, err
	}
	return drops, keylime.Stopping(findings)
}

// examineDropIns makes the settings, and examines what else the components would read.
func examineDropIns(f *found) (drops []keylime.DropIn, findings []keylime.Finding, err error) {
	var uses []keylime.Use
	for _, m := range f.members {
		if user := m.owner.user; m != f.general {
			uses = append(uses, keylime.Use{Profile: m.profile, Mode: m.item.Mode, Certificate: m.item.Name, UID: user.UID, GID: user.GID, Groups: user.Groups})
		}
	}
	if err := keylime.CheckModes(uses); err != nil {
		return nil, nil, err
	}
	drops = keylime.DropIns(uses)
	for _, drop := range drops {
		var environment []string
		if p := programOf(f.programs, drop.Profile.Service); p != nil {
			environment = p.controller.Environment()
		}
		findings = append(findings, drop.Examine(f.site.Root, environment)...)
	}
	return drops, findings, nil
}

// storedDropIns returns the settings that went with a generation.
func storedDropIns(f *found, s snapshot) (drops []keylime.DropIn, err error) {
	manifest, _, err := f.store.Inspect(s.number)
	if manifest == nil || !s.ours {
		return nil, err
	}
	for _, told := range manifest.Told {
		if drop, known := told.Again(); known {
			drops = append(drops, drop)
		}
	}
	return drops, nil
}

// prepareSettings returns the changes that write the drop-ins. Those of the components to reset that
// get no drop-in return to their original settings.
func prepareSettings(f *found, drops []keylime.DropIn, reset []string) (all []keylime.Written, err error) {
	for _, drop := range drops {
		written, err := drop.Prepare(f.site.Root, f.parent, time.Now())
		if err != nil {
			return nil, err
		}
		all = append(all, written)
	}
	for _, component := range reset {
		if !hasDropIn(drops, component) {
			written, err := originalSettings(f, component)
			if err != nil {
				return nil, err
			}
			all = append(all, written)
		}
	}
	return all, nil
}

func hasDropIn(drops []keylime.DropIn, component string) bool {
	return slices.ContainsFunc(drops, func(d keylime.DropIn) bool { return d.Profile.Component == component })
}

// maxSettings bounds a configuration file, in bytes.
const maxSettings = 1 << 20

// settingsFile returns the file in which a service finds the names of its certificates.
func settingsFile(c *change, p *program) string {
	name := path.Join(keylime.ConfigDir, p.profile.Component+".conf")
	if hasDropIn(c.dropIns, p.profile.Component) {
		return path.Join(name+".d", keylime.DropInFile)
	}
	return name
}

// recordDropIn adds to a record the file that has the name of our drop-in, unless it is ours.
func recordDropIn(f *found, original *record.Found, component string) error {
	if _, known := original.DropIn(component); known && f.proven.ours {
		return nil
	}
	file, err := readDropIn(f.parent, component)
	if file != nil && keylime.IsOurs(file.Content) {
		file = nil // from an installation whose records are lost
	}
	original.DropIns = slices.DeleteFunc(original.DropIns, func(d record.DropIn) bool { return d.Component == component })
	original.DropIns = append(original.DropIns, record.DropIn{Component: component, File: file})
	return err
}

// configuredComponents returns the components that have settings from us, or may have.
func configuredComponents(f *found) (all []string) {
	for _, d := range copyOriginal(f).DropIns {
		all = append(all, d.Component)
	}
	for _, w := range cmp.Or(f.journal, &record.Journal{}).Written {
		all = append(all, w.Component)
	}
	if len(all) == 0 && f.general == nil { // older versions kept no record
		for _, m := range f.members {
			all = append(all, m.profile.Component)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// originalSettings returns the change that restores a component's settings, including a file that had
// the name of our drop-in.
func originalSettings(f *found, component string) (keylime.Written, error) {
	profiles := keylime.Profiles()
	at := slices.IndexFunc(profiles, func(p keylime.Profile) bool { return p.Component == component })
	if at < 0 {
		return keylime.Written{Component: component}, nil
	}
	w, err := keylime.Leave(f.parent, profiles[at])
	original, _ := f.original.DropIn(component)
	if err != nil || original == nil {
		return w, err
	}
	folder := component + ".conf.d"
	w.Places = slices.DeleteFunc(w.Places, func(p keylime.Place) bool { return p.Name == folder || p.Folder == folder })
	now, err := readDropIn(f.parent, component)
	if err != nil || now != nil && bytes.Equal(now.Content, original.Content) {
		return w, err
	}
	file := keylime.Place{Folder: folder, Name: keylime.DropInFile, Before: now, After: original}
	dir := keylime.Place{Name: folder, After: &keylime.Entry{IsFolder: true, Mode: 0o500, UID: original.UID, GID: original.GID}}
	if now != nil {
		dir.Before = dir.After
	}
	w.Places, w.Changed = append([]keylime.Place{dir, file}, w.Places...), true
	return w, nil
}

// readDropIn returns the file that has the name of our drop-in, or nil.
func readDropIn(config *safefs.Dir, component string) (*keylime.Entry, error) {
	dir, err := config.Sub(component + ".conf.d")
	if err != nil {
		return nil, safefs.IgnoreAbsent(err)
	}
	defer dir.Close()
	file, err := dir.Read(keylime.DropInFile, keypair.MaxFile)
	if err != nil {
		return nil, safefs.IgnoreAbsent(err)
	}
	return &keylime.Entry{Mode: file.Mode, UID: file.UID, GID: file.GID, Content: file.Content}, nil
}
