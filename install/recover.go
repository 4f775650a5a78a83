// SPDX-License-Identifier: Apache-2.0

package install

import (
	"path"

	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/safefs"
)

// recoverLiveDir makes the real folder hold the whole current generation after an interrupted
// installation. It runs before the services at boot, needs no network, and can be repeated. The
// journal stays, because that generation is not proven.
func recoverLiveDir(hs *hostState) error {
	if err := cleanUpLeftovers(hs); err != nil || hs.journal == nil {
		return err
	}
	return hs.config.withLiveDir(func(dir *livedir.Folder) error {
		switch {
		case !hasLostFiles(hs, hs.current):
			return resetLiveDir(hs, dir, hs.current)
		case hs.current.number == hs.journal.To:
			return nil // its files were switched before it became current
		}
		return safefs.IgnoreAbsent(dir.Back())
	})
}

// cleanUpLeftovers removes what an interrupted adoption, migration or uninstallation left beside the set's path.
func cleanUpLeftovers(hs *hostState) error {
	livePath := hs.setPath()
	if hs.config.Set.usesSymlink() && hs.current.exists() && !hs.current.managed {
		if err := livePath.Finish(hs.current.files); err != nil { // all files were copied before the first was removed
			return err
		}
	}
	if err := livePath.RemoveIfLink(livePath.FoundFolder()); err != nil {
		return err
	}
	if err := hs.parent.RemoveFlat(livePath.FoundFolder()); err != nil {
		return err
	}
	for _, name := range []string{livePath.ParkedLink(), livePath.ParkedFolder()} {
		info, err := hs.parent.Stat(name)
		switch {
		case err == nil && info.Kind == safefs.Link:
			err = hs.parent.Remove(name)
		case err == nil && info.Kind == safefs.Folder:
			err = cleanUpLeftoverDir(hs, name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// cleanUpLeftoverDir moves a parked folder to the set's path if that is free. Otherwise it removes the
// folder, but only if a generation has the same files.
func cleanUpLeftoverDir(hs *hostState, name string) error {
	set := hs.config.Set
	switch occupant, err := hs.parent.Stat(set.base()); {
	case err != nil:
		return err
	case occupant.Kind == safefs.Absent:
		if err := hs.parent.Rename(name, set.base()); err != nil {
			return err
		}
		return hs.parent.Sync()
	}
	dir, err := livedir.Open(hs.config.Root, path.Join(set.parent(), name))
	if err != nil {
		return err
	}
	defer dir.Close()
	snapshots, err := loadAllGenerations(hs)
	if err != nil {
		return err
	}
	if err := dir.Clear(); err != nil {
		return err
	}
	for _, snap := range snapshots {
		if same, err := hs.setPath().Holds(name, snap.files); err == nil && same {
			return hs.parent.RemoveFlat(name)
		}
	}
	hs.config.Log.Warn("folder of an interrupted installation left in place", "path", set.parent()+"/"+name)
	return nil
}

// loadLastVerified returns the generation that an unproven installation started from, or the current one
// if that is gone. An unreadable one is no error here: only a rollback needs its files.
func loadLastVerified(hs *hostState) (snapshot, error) {
	from := hs.journal.From
	switch exists, err := hs.store.Has(from); {
	case err != nil:
		return snapshot{}, err
	case !exists && from != record.None:
		hs.config.Log.Warn("the last proven certificates are missing", "generation", from)
		return hs.current, nil
	case hs.journal.Reload == nil: // otherwise it is only postponed
		hs.config.Log.Warn("an installation ended before it was proven", "current", hs.current.number, "proven", from, "services", hs.journal.Services)
	}
	verified, err := hs.loadGeneration(from)
	if err != nil {
		hs.config.Log.Warn("cannot read the last proven certificates", "generation", from, "error", err)
	}
	return verified, nil
}
