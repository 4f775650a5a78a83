// SPDX-License-Identifier: Apache-2.0

package install

import (
	"path"

	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/safefs"
)

// Under omen-agent v0.1 the path of a set was a symlink into the store. The next renewal puts the
// same files into a real folder, which takes the symlink's place.

// migrateFolder replaces that symlink. Programs that read by the path see no difference. One that
// holds the old folder open, as a container does, must be restarted.
func migrateFolder(f *found) error {
	if !f.oldLayout {
		return nil
	}
	set, parked := f.site.Set, f.place().ParkedLink()
	f.site.Log.Info("the certificates move into a real folder; omen-agent v0.1 cannot renew them there", "path", set.Folder, "folder", set.realFolder())
	if set.linked() {
		if err := makeFolder(f, set.realFolder()); err != nil {
			return err
		}
		if err := replaceLink(f.parent, set.base(), set.realFolder()); err != nil {
			return err
		}
		return f.parent.Sync()
	}
	if err := makeFolder(f, path.Join(set.parent(), parked)); err != nil {
		return err
	}
	if err := moveOverLink(f.parent, parked, set.base()); err != nil {
		return err
	}
	return f.parent.Sync()
}

// moveOverLink replaces a symlink with a directory, atomically if the file system supports that.
func moveOverLink(parent *safefs.Dir, dir, link string) error {
	err := parent.Exchange(dir, link)
	if err == nil {
		return parent.Remove(dir) // the symlink has that name now
	}
	if !safefs.CannotExchange(err) {
		return err
	}
	if err := parent.Remove(link); err != nil {
		return err
	}
	return parent.Rename(dir, link)
}

// migrateLinks points the links to CA bundles into the real folder, also after an interrupted migration.
func migrateLinks(f *found) error {
	original, changed := copyOriginal(f), false
	for at, link := range original.Outputs {
		if path.Dir(link.Target) != f.site.oldTarget() {
			continue
		}
		link.Target = path.Join(f.site.Set.realFolder(), path.Base(link.Target))
		there, err := changeLink(f.site, link, func(dir *safefs.Dir, name string) error { return replaceLink(dir, name, link.Target) })
		if !there {
			continue // it was removed, or is no longer ours
		}
		if err != nil {
			return err
		}
		original.Outputs[at], changed = link, true
	}
	if !changed {
		return nil
	}
	return f.setOriginal(original)
}

// replaceLink gives a symlink another target, by one rename.
func replaceLink(dir *safefs.Dir, name, target string) error {
	parked := "." + name + ".omen"
	if err := dir.Remove(parked); err != nil {
		return err
	}
	if err := dir.Symlink(target, parked); err != nil {
		return err
	}
	return dir.Rename(parked, name)
}

// guessOriginal stands in for the record that the first versions did not keep: their original is
// generation 0.
func guessOriginal(f *found) (*record.Found, error) {
	original := &record.Found{Version: record.FoundVersion}
	s, err := f.load(0)
	if s.exists() {
		original.Folder = record.Describe(0, safefs.Info{Mode: 0o755}, s.files)
	}
	return original, err
}
