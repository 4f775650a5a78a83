// SPDX-License-Identifier: Apache-2.0

package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"syscall"

	"funlab.casa/omen/install/generation"
	"funlab.casa/omen/install/internal/dirlink"
	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// Uninstalled tells what Uninstall did.
type Uninstalled struct {
	Folder    string   `json:"folder"`    // what is at the set's path now: "folder", "nothing", or "left" if it is not ours
	Restarted []string `json:"restarted"` // names of services, as they are called here
	Stopped   []string `json:"stopped"`   // those that did not run originally
	Warnings  []string `json:"warnings"`  // what could not be restored
}

func (u *Uninstalled) warn(format string, args ...any) {
	u.Warnings = append(u.Warnings, fmt.Sprintf(format, args...))
}

// Uninstall restores the host as it was before the first installation: settings, links to CA
// bundles, and the directory with its files, modes and owners. It restarts the services that ran then,
// stops the others, and removes every generation and record. It can be repeated after an
// interruption. Nothing of ours on the host is ErrNotInstalled.
//
// A service that does not come back is an error, but everything else is done. If original files
// are stored and their directory is missing, Uninstall changes nothing and returns an error.
func (i *Installer) Uninstall(ctx context.Context, items []Item) (u *Uninstalled, err error) {
	if exists, err := hasState(i.config()); err != nil || !exists {
		return nil, cmp.Or(i.config().addDiskHint(err), ErrNotInstalled)
	}
	requireIdle := func(hs *hostState) error { return checkNoReloadRunning(ctx, hs.config, items) }
	err = i.runLocked(requireIdle, (*hostState).readLocked, (*hostState).openParent, checkRestorable, checkLostOriginal, func(hs *hostState) error {
		u = &Uninstalled{Folder: "nothing"}
		hs.findServices(ctx, knownMembers(hs, items))
		if hs.parent != nil { // settings first: what the original ones name exists in our folder too
			if err := hs.run(restoreSettings, cleanUpLeftovers, u.restorePath); err != nil {
				return err
			}
		}
		// The files are restored, so a service that fails needs nothing from the store.
		var errs []error
		for _, m := range membersWithService(hs.members) {
			errs = append(errs, u.restoreService(ctx, hs, m))
		}
		errs = append(errs, hs.run(removeStore, u.removeStateDir))
		return errors.Join(errs...)
	})
	return u, err
}

// hasState reports whether something of an installation is left to remove.
func hasState(cfg installerConfig) (bool, error) {
	state, err := safefs.Open(cfg.Root, cfg.StateDir)
	if err != nil {
		return false, safefs.IgnoreAbsent(err)
	}
	defer state.Close()
	names, err := state.Names()
	return slices.Contains(names, cfg.Set.Name) || slices.Contains(names, lockFile), err
}

// checkRestorable refuses an uninstallation that would delete the only copy of the original files,
// because the directory that they belong in is missing. Its file system may just not be mounted.
func checkRestorable(hs *hostState) error {
	stored, err := originalIsStored(hs)
	if err != nil || !stored || len(hs.original.Folder.Files) == 0 {
		return err
	}
	dir := hs.config.Set.Folder
	if hs.config.Set.usesSymlink() { // the uninstallation creates Keylime's directory
		dir = hs.config.Set.parent()
	}
	if hs.parent != nil && (hs.config.Set.usesSymlink() || !setDirIsMissing(hs.config)) {
		return nil
	}
	return errhint.Errorf("mount its file system, or create the directory; then run the command again",
		"cannot restore the original files: %s is missing", dir)
}

// originalIsStored reports whether the store has a generation with the original files.
func originalIsStored(hs *hostState) (bool, error) {
	if hs.original.ByHand() == record.None {
		return false, nil
	}
	return hs.store.Has(hs.original.ByHand())
}

// knownMembers returns the configured members, and one for each service of Keylime that once was.
func knownMembers(hs *hostState, items []Item) (members []*member) {
	for _, item := range items {
		if profile, ok := profileOf(item); ok {
			members = append(members, &member{item: item, profile: profile})
		}
	}
	for _, s := range copyOriginal(hs).Services {
		if profile, ok := keylime.Find(s.Profile); ok && findMember(members, s.Profile) == nil {
			members = append(members, &member{profile: profile})
		}
	}
	return members
}

func restoreSettings(hs *hostState) error {
	if j := hs.journal; j != nil { // the set's symlink stays for restorePath
		if err := undoSettings(hs, &record.Journal{Written: j.Written, Outputs: j.Outputs}); err != nil {
			return err
		}
	}
	for _, component := range configuredComponents(hs) {
		written, err := prepareOriginalSettings(hs, component)
		if err == nil {
			err = written.Apply(hs.parent)
		}
		if err != nil {
			return err
		}
	}
	return removeLinks(hs.config, copyOriginal(hs).Outputs)
}

// restorePath removes our files from the set's path, and puts the original ones back.
func (u *Uninstalled) restorePath(hs *hostState) error {
	switch err := hs.readPathState(); {
	case err != nil && !errors.Is(err, ErrNotAdoptable):
		return err
	case hs.config.Set.usesSymlink() && err != nil:
		u.Folder = "left"
		u.warn("%v", err)
		return emptyLiveDir(hs)
	case hs.config.Set.usesSymlink():
		return hs.run(u.replaceLink, emptyLiveDir)
	case hs.legacyLayout:
		return u.replaceLink(hs)
	case hs.original.ByHand() == record.None:
		return emptyLiveDir(hs)
	}
	if restored, err := alreadyRestored(hs); err != nil || restored {
		u.Folder = "folder"
		return err
	}
	return hs.config.withLiveDir(func(dir *livedir.Folder) error {
		original, err := u.loadOriginal(hs)
		if err != nil {
			return err
		}
		if err := resetLiveDir(hs, dir, original); err != nil {
			return err
		}
		if err := dir.Clear(); err != nil {
			return err
		}
		dirRecord := hs.original.Folder
		return dir.Own(dirRecord.Mode, dirRecord.UID, dirRecord.GID)
	})
}

// alreadyRestored reports whether an interrupted uninstallation has restored the original files and
// begun to delete their stored copy. removeStore deletes the symlink to the current generation
// first, and of each generation the manifest first.
func alreadyRestored(hs *hostState) (bool, error) {
	if hs.current.exists() {
		return false, nil
	}
	dir, err := hs.store.Dir.Sub(generation.NameOf(hs.original.ByHand()))
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	defer dir.Close()
	info, err := dir.Stat(generation.ManifestName)
	return err == nil && info.Kind == safefs.Absent, err
}

// replaceLink replaces our symlink by the original folder, or by nothing.
func (u *Uninstalled) replaceLink(hs *hostState) error {
	switch {
	case hs.pathState == dirlink.Filled:
		u.Folder = "folder"
	case hs.original.ByHand() != record.None:
		original, err := u.loadOriginal(hs)
		if err != nil {
			return err
		}
		return hs.setPath().PutBack(hs.pathState, hs.original.Folder, original.files)
	case hs.pathState == dirlink.Linked:
		if err := hs.parent.Remove(hs.config.Set.base()); err != nil {
			return err
		}
		return hs.parent.Sync()
	}
	return nil
}

// loadOriginal returns the original files, and warns of those that have changed in the store.
func (u *Uninstalled) loadOriginal(hs *hostState) (snapshot, error) {
	u.Folder = "folder"
	_, damage, err := hs.store.Inspect(hs.original.ByHand())
	if err != nil {
		return snapshot{}, err
	}
	for _, d := range damage {
		if d.Lost() {
			u.warn("the files that were here before have changed: %s", d)
		}
	}
	return hs.loadGeneration(hs.original.ByHand())
}

// restoreService restarts a service that ran originally, and stops one that did not. A service that
// is missing or masked does not stop the uninstallation.
func (u *Uninstalled) restoreService(ctx context.Context, hs *hostState, m *member) error {
	svc, skipReason := m.service, m.serviceErr
	if skipReason == nil {
		skipReason = service.Masked(ctx, svc.controller)
	}
	switch {
	case skipReason != nil:
		u.warn("%s is not restarted: %v", m.profile.Name, skipReason)
		return nil
	case hs.original == nil || svc.action == ActNone:
		return nil
	case svc.isGeneral():
		return u.restoreGeneralService(ctx, hs, svc)
	case slices.Contains(hs.original.Services, record.Service{Profile: svc.profile.Name, Ran: false}):
		u.Stopped = append(u.Stopped, svc.controller.Name())
		return runServiceAction(ctx, hs.config, svc, svc.controller.Stop, false)
	}
	u.Restarted = append(u.Restarted, svc.controller.Name())
	if err := runServiceAction(ctx, hs.config, svc, svc.controller.Restart, false); err != nil {
		return err
	}
	return checkStaysUp(ctx, svc)
}

// restoreGeneralService makes a program load its original files. If there were none, its configuration
// names files that are gone, so it is left alone.
func (u *Uninstalled) restoreGeneralService(ctx context.Context, hs *hostState, svc *managedService) (err error) {
	name, running := svc.controller.Name(), svc.controller.Alive(ctx) == nil
	switch {
	case hs.original.ByHand() != record.None:
		if u.Restarted = append(u.Restarted, name); running {
			err = svc.loadNewFiles(ctx, 0)
		}
	case running:
		u.warn("%s keeps running with the old files; change its configuration, which names %s, before it restarts", name, hs.config.Set.Folder)
	default:
		u.warn("%s is stopped; change its configuration, which names %s, before it starts", name, hs.config.Set.Folder)
	}
	if unfinished, ok := errors.AsType[*service.UnfinishedError](err); ok {
		u.warn("%v; it goes on", unfinished)
		return nil
	}
	return err
}

// removeStore removes every generation, unsealed key and record. The record of the original is
// removed last, and only after everything else: a repeated uninstallation needs it.
func removeStore(hs *hostState) error {
	if err := hs.store.SwitchTo(record.None); err != nil {
		return err
	}
	if err := emptyStore(hs.store); err != nil {
		return err
	}
	if hs.original != nil && (hs.config.Set.usesSymlink() || hs.original.Folder == nil) {
		if err := removeLiveDir(hs.config); err != nil {
			return err
		}
	}
	if hs.original != nil && hs.original.MadeRoom {
		if err := removeDirIfEmpty(hs.config, hs.config.Set.parent()); err != nil {
			return err
		}
	}
	return writeOriginal(hs, nil)
}

// emptyStore removes everything but the record of the original from a store that has no current
// generation. Nothing needs these files any more, so each removal is tried even if another fails.
func emptyStore(store generation.Store) error {
	var errs []error
	errs = append(errs, store.Prune())
	errs = append(errs, store.RemoveRefused())
	errs = append(errs, store.RemoveRun())
	for _, name := range []string{record.JournalName, reactivationsFile, unverifiedFile, generation.AccessName, record.FoundName} {
		errs = append(errs, store.Dir.Remove(name+".new"))
		if err := store.Dir.Remove(name + ".bad"); !errors.Is(err, syscall.EISDIR) { // a directory is not ours
			errs = append(errs, err)
		}
		if name != record.FoundName {
			errs = append(errs, store.Dir.Remove(name))
		}
	}
	errs = append(errs, store.Dir.Sync())
	return errors.Join(errs...)
}

// removeStateDir removes the empty store, and the lock and the state directory after the last set.
func (u *Uninstalled) removeStateDir(hs *hostState) error {
	cfg := hs.config
	state, err := safefs.Open(cfg.Root, cfg.StateDir)
	if err != nil {
		return err
	}
	defer state.Close()
	if err := state.RemoveIfEmpty(cfg.Set.Name); err != nil {
		return err
	}
	names, err := state.Names()
	if err != nil {
		return err
	}
	if slices.Contains(names, cfg.Set.Name) {
		u.warn("%s/%s was not removed: it contains files that are not from omen-agent, or damaged state that was moved aside", cfg.StateDir, cfg.Set.Name)
	}
	if slices.ContainsFunc(names, func(name string) bool { return name != lockFile && name != "state" }) {
		return state.Sync()
	}
	if err := state.Remove(lockFile); err != nil {
		return err
	}
	if err := state.Sync(); err != nil {
		return err
	}
	return removeDirIfEmpty(cfg, cfg.StateDir)
}

// Detach replaces the links to unsealed keys by files, so that services start after a boot without
// omen-agent. It returns the links whose keys are not in memory. The next installation seals again.
func (i *Installer) Detach() (remaining []string, err error) {
	err = i.runLocked((*hostState).readInstalled, func(hs *hostState) error {
		return hs.config.withLiveDir(func(dir *livedir.Folder) error {
			var keys []livedir.File
			for _, file := range hs.liveFiles(hs.current) {
				switch {
				case !dir.Leads(file.Name, DefaultRunDir):
				case len(file.Content) == 0:
					remaining = append(remaining, hs.config.Set.liveDir()+"/"+file.Name)
				default:
					keys = append(keys, livedir.File{File: file.File, Access: file.Access})
				}
			}
			if len(keys) == 0 {
				return nil
			}
			if err := dir.Stage(keys, nil); err != nil {
				return err
			}
			if err := dir.Turn(keys, nil); err != nil {
				return err
			}
			return dir.Clear()
		})
	})
	return remaining, err
}
