// SPDX-License-Identifier: Apache-2.0

package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"

	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/install/livedir"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keylime/keylimeguard"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/sitefile"
)

// Uninstalled describes the result of [Installer.Uninstall].
type Uninstalled struct {
	// Folder describes the certificate set's path afterwards: "folder" for the original directory,
	// "nothing", or "left" if an unmanaged entry was left in place.
	Folder string `json:"folder"`
	// Restarted lists the unit or command names of the restarted services.
	Restarted []string `json:"restarted"`
	// Stopped lists the services that were stopped because they were not running originally.
	Stopped []string `json:"stopped"`
	// Warnings describes anything that could not be restored.
	Warnings []string `json:"warnings"`
}

func (u *Uninstalled) warn(format string, args ...any) {
	u.Warnings = append(u.Warnings, fmt.Sprintf(format, args...))
}

// Uninstall restores the host to its state before the first installation. That covers the settings,
// the symlinks to CA bundles, and the directory with its files, modes and owners. It restarts the
// services that were running originally, stops the others, and removes all generations and records.
// Files that the site has written since then stay, or are copied.
// It is safe to run again after an interruption. It returns ErrNotInstalled if there is nothing to
// remove.
//
// If a service does not come back, Uninstall completes all other steps and returns an error. If
// original files are stored but their directory is missing, it changes nothing and returns an
// error.
func (i *Installer) Uninstall(ctx context.Context, items []Item) (u *Uninstalled, err error) {
	if exists, err := hasState(i.config()); err != nil || !exists {
		return nil, cmp.Or(i.config().addDiskHint(err), ErrNotInstalled)
	}
	requireIdle := func(hs *hostState) error { return checkNoReloadRunning(ctx, hs.config, items) }
	err = i.runLocked(requireIdle, (*hostState).readStoreLocked, (*hostState).openParent, checkRestorable, checkLostOriginal, func(hs *hostState) error {
		u = &Uninstalled{Folder: "nothing"}
		hs.notes = sitefile.NotesOf(ctx)
		hs.findServices(ctx, knownMembers(hs, items))
		// Restore the settings before the files. The original settings already work at this point,
		// because the files that they refer to also exist in the live directory.
		if hs.parent != nil {
			if err := hs.run(restoreSettings, cleanUpLeftovers, u.restoreOriginalFiles); err != nil {
				return err
			}
		}
		// The files are restored at this point, so the store can be removed even if a service
		// fails.
		var errs []error
		for _, m := range membersWithService(hs.members) {
			errs = append(errs, u.restoreService(ctx, hs, m))
		}
		errs = append(errs, hs.run(removeStore, u.removeStateDir))
		return errors.Join(errs...)
	})
	return u, err
}

// hasState reports whether the state directory contains the certificate set's store or the lock
// file.
func hasState(cfg installerConfig) (bool, error) {
	state, err := safefs.Open(cfg.Root, cfg.StateDir)
	if err != nil {
		return false, safefs.IgnoreNotExist(err)
	}
	defer state.Close()
	names, err := state.Names()
	return slices.Contains(names, cfg.Set.Name) || slices.Contains(names, lockFile), err
}

// checkRestorable returns an error if the directory that the original files belong in is missing.
// Its file system may just not be mounted, and the uninstallation would delete the only copy of
// those files.
func checkRestorable(hs *hostState) error {
	stored, err := originalIsStored(hs)
	if err != nil || !stored || len(hs.original.Folder.Files) == 0 {
		return err
	}
	dir := hs.config.Set.Folder
	// The uninstallation recreates Keylime's directory, so only its parent has to exist.
	if hs.config.Set.usesSymlink() {
		dir = hs.config.Set.parent()
	}
	if hs.parent != nil && (hs.config.Set.usesSymlink() || !certDirIsMissing(hs.config)) {
		return nil
	}
	return errhint.Errorf("mount its file system or create the directory, and then run the command again",
		"cannot restore the original files: %s is missing", dir)
}

// originalIsStored reports whether the store contains a generation with the original files.
func originalIsStored(hs *hostState) (bool, error) {
	if hs.original.Generation() == record.None {
		return false, nil
	}
	return hs.store.Has(hs.original.Generation())
}

// knownMembers returns a member for each configured item, and for each Keylime service that was
// configured in the past.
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
	// Undo an interrupted change, but leave the certificate set's symlink for restoreOriginalFiles to
	// handle.
	if j := hs.journal; j != nil {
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

// restoreService restarts a service that was running originally, and stops one that was not. A
// missing or masked service only causes a warning.
func (u *Uninstalled) restoreService(ctx context.Context, hs *hostState, m *member) error {
	svc := m.service
	skipReason := m.serviceErr
	if skipReason == nil {
		skipReason = service.CheckNotMasked(ctx, svc.controller)
	}
	switch {
	case skipReason != nil:
		u.warn("%s was not restarted: %v", m.profile.Name, skipReason)
		return nil
	case hs.original == nil || svc.action == ActNone:
		return nil
	case svc.isGeneral():
		return u.restoreGeneralService(ctx, hs, svc)
	case slices.Contains(hs.original.Services, record.Service{Profile: svc.profile.Name, Ran: false}):
		u.Stopped = append(u.Stopped, svc.controller.Name())
		return runServiceAction(ctx, hs.config, svc, svc.controller.Stop, false)
	}
	if err := keylimeguard.PrepareStart(ctx, svc.controller); errors.Is(err, keylimeguard.ErrUnsafeStart) {
		u.warn("%v", err)
		return nil
	}
	u.Restarted = append(u.Restarted, svc.controller.Name())
	if err := runServiceAction(ctx, hs.config, svc, svc.controller.Restart, false); err != nil {
		return err
	}
	return checkStaysUp(ctx, svc)
}

// restoreGeneralService makes a service with the General profile load its original files. If there
// were no original files, it only warns, because the service's configuration now refers to files
// that no longer exist.
func (u *Uninstalled) restoreGeneralService(ctx context.Context, hs *hostState, svc *managedService) (err error) {
	name := svc.controller.Name()
	running := svc.controller.Alive(ctx) == nil
	switch {
	case hs.original.Generation() != record.None:
		u.Restarted = append(u.Restarted, name)
		if running {
			_, err = svc.loadNewFiles(ctx, 0)
		}
	case running:
		u.warn("%s keeps running with the old files; before it restarts, make sure that its configuration no longer uses omen-agent's files in %s", name, hs.config.Set.Folder)
	default:
		u.warn("%s is stopped; before it starts, make sure that its configuration no longer uses omen-agent's files in %s", name, hs.config.Set.Folder)
	}
	if unfinished, ok := errors.AsType[*service.UnfinishedError](err); ok {
		u.warn("%v, and was left running", unfinished)
		return nil
	}
	return err
}

// removeStore removes all generations, unsealed keys and records. It removes the [record.Original]
// last, and only if everything else succeeded, because a repeated uninstallation needs that record.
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

// emptyStore removes everything from a store except the [record.Original]. The store must have no
// current generation. Each removal is attempted even if another one fails.
func emptyStore(store generation.Store) error {
	var errs []error
	errs = append(errs, store.Prune())
	errs = append(errs, store.RemoveRefused())
	errs = append(errs, store.RemoveRunDir())
	for _, name := range []string{record.JournalName, reactivationsFile, unverifiedFile, verifiedNamesFile, reloadFailureFile, verifierRestartFile, generation.AccessName, keylimeguard.CommandFileName, record.OriginalName} {
		errs = append(errs, store.Dir.Remove(name+".new"))
		// Ignore EISDIR. A directory that was moved aside is kept, because omen-agent did not write
		// its contents.
		if err := store.Dir.Remove(name + ".bad"); !errors.Is(err, syscall.EISDIR) {
			errs = append(errs, err)
		}
		if name != record.OriginalName {
			errs = append(errs, store.Dir.Remove(name))
		}
	}
	errs = append(errs, store.Dir.Sync())
	return errors.Join(errs...)
}

// removeStateDir removes the certificate set's empty store. If that was the last set, it also
// removes the lock file and the state directory.
func (u *Uninstalled) removeStateDir(hs *hostState) error {
	cfg := hs.config
	state, err := safefs.Open(cfg.Root, cfg.StateDir)
	if err != nil {
		return err
	}
	defer state.Close()
	if err := state.RemoveDirIfEmpty(cfg.Set.Name); err != nil {
		return err
	}
	names, err := state.Names()
	if err != nil {
		return err
	}
	if slices.Contains(names, cfg.Set.Name) {
		u.warn("%s/%s was not removed: it contains files that are not from omen-agent, or damaged state that was moved aside", cfg.StateDir, cfg.Set.Name)
	}
	if slices.ContainsFunc(names, func(name string) bool { return name != lockFile && name != "state" && name != sitefile.DirName }) {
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

// Detach replaces the symlinks to unsealed keys with regular files, so that services can start
// after a reboot without omen-agent. It returns the paths of the symlinks that remain because their
// keys are not currently unsealed. The next installation seals the keys again.
func (i *Installer) Detach() (remaining []string, err error) {
	err = i.runLocked((*hostState).readRepaired, (*hostState).checkDirectory, func(hs *hostState) error {
		return hs.config.withLiveDir(func(dir *livedir.Dir) error {
			var keys []livedir.File
			for _, file := range hs.liveFiles(hs.current) {
				switch {
				case !dir.LinksInto(file.Name, DefaultRunDir):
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
			if err := dir.Switch(keys, nil); err != nil {
				return err
			}
			return dir.Clear()
		})
	})
	return remaining, err
}
