// SPDX-License-Identifier: Apache-2.0

package install

import (
	"path"

	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/safefs"
)

// recoverFolder makes the real folder hold the whole current generation after an interrupted
// installation. It runs before the services at boot, needs no network, and can be repeated. The
// journal stays, because that generation is not proven.
func recoverFolder(f *found) error {
	if err := sweep(f); err != nil || f.journal == nil {
		return err
	}
	return f.site.inFolder(func(folder *livedir.Folder) error {
		switch {
		case !hasLostFiles(f, f.current):
			return resetFolder(f, folder, f.current)
		case f.current.number == f.journal.To:
			return nil // its files were switched before it became current
		}
		return safefs.IgnoreAbsent(folder.Back())
	})
}

// sweep removes what an interrupted adoption, migration or uninstallation left beside the set's path.
func sweep(f *found) error {
	p := f.place()
	if f.site.Set.linked() && f.current.exists() && !f.current.ours {
		if err := p.Finish(f.current.files); err != nil { // all files were copied before the first was removed
			return err
		}
	}
	if err := p.RemoveIfLink(p.FoundFolder()); err != nil {
		return err
	}
	if err := f.parent.RemoveFlat(p.FoundFolder()); err != nil {
		return err
	}
	for _, name := range []string{p.ParkedLink(), p.ParkedFolder()} {
		parked, err := f.parent.Stat(name)
		switch {
		case err == nil && parked.Kind == safefs.Link:
			err = f.parent.Remove(name)
		case err == nil && parked.Kind == safefs.Folder:
			err = sweepFolder(f, name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// sweepFolder moves a parked folder to the set's path if that is free. Otherwise it removes the
// folder, but only if a generation has the same files.
func sweepFolder(f *found, name string) error {
	set := f.site.Set
	switch occupant, err := f.parent.Stat(set.base()); {
	case err != nil:
		return err
	case occupant.Kind == safefs.Absent:
		if err := f.parent.Rename(name, set.base()); err != nil {
			return err
		}
		return f.parent.Sync()
	}
	folder, err := livedir.Open(f.site.Root, path.Join(set.parent(), name))
	if err != nil {
		return err
	}
	defer folder.Close()
	all, err := loadAll(f)
	if err != nil {
		return err
	}
	if err := folder.Clear(); err != nil {
		return err
	}
	for _, s := range all {
		if same, err := f.place().Holds(name, s.files); err == nil && same {
			return f.parent.RemoveFlat(name)
		}
	}
	f.site.Log.Warn("folder of an interrupted installation left in place", "path", set.parent()+"/"+name)
	return nil
}

// lastProven returns the generation that an unproven installation started from, or the current one
// if that is gone. An unreadable one is no error here: only a rollback needs its files.
func lastProven(f *found) (snapshot, error) {
	from := f.journal.From
	switch there, err := f.store.Has(from); {
	case err != nil:
		return snapshot{}, err
	case !there && from != record.None:
		f.site.Log.Warn("the last proven certificates are missing", "generation", from)
		return f.current, nil
	case f.journal.Reload == nil: // otherwise it is only postponed
		f.site.Log.Warn("an installation ended before it was proven", "current", f.current.number, "proven", from, "services", f.journal.Services)
	}
	proven, err := f.load(from)
	if err != nil {
		f.site.Log.Warn("cannot read the last proven certificates", "generation", from, "error", err)
	}
	return proven, nil
}
