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
	if there, err := hasState(i.site()); err != nil || !there {
		return nil, cmp.Or(i.site().explainDisk(err), ErrNotInstalled)
	}
	idle := func(f *found) error { return checkIdle(ctx, f.site, items) }
	err = i.locked(idle, (*found).readLocked, (*found).openParent, checkRestorable, checkLostOriginal, func(f *found) error {
		u = &Uninstalled{Folder: "nothing"}
		f.findPrograms(ctx, knownMembers(f, items))
		if f.parent != nil { // settings first: what the original ones name exists in our folder too
			if err := f.run(restoreSettings, sweep, u.restorePath); err != nil {
				return err
			}
		}
		// The files are restored, so a service that fails needs nothing from the store.
		var errs []error
		for _, m := range servers(f.members) {
			errs = append(errs, u.restoreService(ctx, f, m))
		}
		errs = append(errs, f.run(removeStore, u.removeState))
		return errors.Join(errs...)
	})
	return u, err
}

// hasState reports whether something of an installation is left to remove.
func hasState(s site) (bool, error) {
	state, err := safefs.Open(s.Root, s.StateDir)
	if err != nil {
		return false, safefs.IgnoreAbsent(err)
	}
	defer state.Close()
	names, err := state.Names()
	return slices.Contains(names, s.Set.Name) || slices.Contains(names, lockName), err
}

// checkRestorable refuses an uninstallation that would delete the only copy of the original files,
// because the directory that they belong in is missing. Its file system may just not be mounted.
func checkRestorable(f *found) error {
	stored, err := originalIsStored(f)
	if err != nil || !stored || len(f.original.Folder.Files) == 0 {
		return err
	}
	dir := f.site.Set.Folder
	if f.site.Set.linked() { // the uninstallation creates Keylime's directory
		dir = f.site.Set.parent()
	}
	if f.parent != nil && (f.site.Set.linked() || !folderIsMissing(f.site)) {
		return nil
	}
	return errhint.Errorf("mount its file system, or create the directory; then run the command again",
		"cannot restore the original files: %s is missing", dir)
}

// originalIsStored reports whether the store has a generation with the original files.
func originalIsStored(f *found) (bool, error) {
	if f.original.ByHand() == record.None {
		return false, nil
	}
	return f.store.Has(f.original.ByHand())
}

// knownMembers returns the configured members, and one for each service of Keylime that once was.
func knownMembers(f *found, items []Item) (members []*member) {
	for _, item := range items {
		if profile, valid := profileOf(item); valid {
			members = append(members, &member{item: item, profile: profile})
		}
	}
	for _, s := range copyOriginal(f).Services {
		if profile, known := keylime.Find(s.Profile); known && memberOf(members, s.Profile) == nil {
			members = append(members, &member{profile: profile})
		}
	}
	return members
}

func restoreSettings(f *found) error {
	if j := f.journal; j != nil { // the set's symlink stays for restorePath
		if err := undoSettings(f, &record.Journal{Written: j.Written, Outputs: j.Outputs}); err != nil {
			return err
		}
	}
	for _, component := range configuredComponents(f) {
		written, err := originalSettings(f, component)
		if err == nil {
			err = written.Apply(f.parent)
		}
		if err != nil {
			return err
		}
	}
	return removeLinks(f.site, copyOriginal(f).Outputs)
}

// restorePath removes our files from the set's path, and puts the original ones back.
func (u *Uninstalled) restorePath(f *found) error {
	switch err := f.readPath(); {
	case err != nil && !errors.Is(err, ErrNotAdoptable):
		return err
	case f.site.Set.linked() && err != nil:
		u.Folder = "left"
		u.warn("%v", err)
		return emptyFolder(f)
	case f.site.Set.linked():
		return f.run(u.replaceLink, emptyFolder)
	case f.oldLayout:
		return u.replaceLink(f)
	case f.original.ByHand() == record.None:
		return emptyFolder(f)
	}
	if restored, err := alreadyRestored(f); err != nil || restored {
		u.Folder = "folder"
		return err
	}
	return f.site.inFolder(func(folder *livedir.Folder) error {
		original, err := u.loadOriginal(f)
		if err != nil {
			return err
		}
		if err := resetFolder(f, folder, original); err != nil {
			return err
		}
		if err := folder.Clear(); err != nil {
			return err
		}
		was := f.original.Folder
		return folder.Own(was.Mode, was.UID, was.GID)
	})
}

// alreadyRestored reports whether an interrupted uninstallation has restored the original files and
// begun to delete their stored copy. removeStore deletes the symlink to the current generation
// first, and of each generation the manifest first.
func alreadyRestored(f *found) (bool, error) {
	if f.current.exists() {
		return false, nil
	}
	dir, err := f.store.Dir.Sub(generation.NameOf(f.original.ByHand()))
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
func (u *Uninstalled) replaceLink(f *found) error {
	switch {
	case f.path == dirlink.Filled:
		u.Folder = "folder"
	case f.original.ByHand() != record.None:
		original, err := u.loadOriginal(f)
		if err != nil {
			return err
		}
		return f.place().PutBack(f.path, f.original.Folder, original.files)
	case f.path == dirlink.Linked:
		if err := f.parent.Remove(f.site.Set.base()); err != nil {
			return err
		}
		return f.parent.Sync()
	}
	return nil
}

// loadOriginal returns the original files, and warns of those that have changed in the store.
func (u *Uninstalled) loadOriginal(f *found) (snapshot, error) {
	u.Folder = "folder"
	_, damage, err := f.store.Inspect(f.original.ByHand())
	if err != nil {
		return snapshot{}, err
	}
	for _, d := range damage {
		if d.Lost() {
			u.warn("the files that were here before have changed: %s", d)
		}
	}
	return f.load(f.original.ByHand())
}

// restoreService restarts a service that ran originally, and stops one that did not. A service that
// is missing or masked does not stop the uninstallation.
func (u *Uninstalled) restoreService(ctx context.Context, f *found, m *member) error {
	p, obstacle := m.program, m.missing
	if obstacle == nil {
		obstacle = service.Masked(ctx, p.controller)
	}
	switch {
	case obstacle != nil:
		u.warn("%s is not restarted: %v", m.profile.Name, obstacle)
		return nil
	case f.original == nil || p.action == ActNone:
		return nil
	case p.general():
		return u.restoreGeneral(ctx, f, p)
	case slices.Contains(f.original.Services, record.Service{Profile: p.profile.Name, Ran: false}):
		u.Stopped = append(u.Stopped, p.controller.Name())
		return bringUp(ctx, f.site, p, p.controller.Stop, false)
	}
	u.Restarted = append(u.Restarted, p.controller.Name())
	if err := bringUp(ctx, f.site, p, p.controller.Restart, false); err != nil {
		return err
	}
	return staysUp(ctx, p)
}

// restoreGeneral makes a program load its original files. If there were none, its configuration
// names files that are gone, so it is left alone.
func (u *Uninstalled) restoreGeneral(ctx context.Context, f *found, p *program) (err error) {
	name, runs := p.controller.Name(), p.controller.Alive(ctx) == nil
	switch {
	case f.original.ByHand() != record.None:
		if u.Restarted = append(u.Restarted, name); runs {
			err = p.load(ctx, 0)
		}
	case runs:
		u.warn("%s keeps running with the old files; change its configuration, which names %s, before it restarts", name, f.site.Set.Folder)
	default:
		u.warn("%s is stopped; change its configuration, which names %s, before it starts", name, f.site.Set.Folder)
	}
	if unfinished, is := errors.AsType[*service.UnfinishedError](err); is {
		u.warn("%v; it goes on", unfinished)
		return nil
	}
	return err
}

// removeStore removes every generation, unsealed key and record. The record of the original is
// removed last, and only after everything else: a repeated uninstallation needs it.
func removeStore(f *found) error {
	if err := f.store.SwitchTo(record.None); err != nil {
		return err
	}
	if err := emptyStore(f.store); err != nil {
		return err
	}
	if f.original != nil && (f.site.Set.linked() || f.original.Folder == nil) {
		if err := removeFolder(f.site); err != nil {
			return err
		}
	}
	if f.original != nil && f.original.MadeRoom {
		if err := removeEmpty(f.site, f.site.Set.parent()); err != nil {
			return err
		}
	}
	return writeOriginal(f, nil)
}

// emptyStore removes everything but the record of the original from a store that has no current
// generation. Nothing needs these files any more, so each removal is tried even if another fails.
func emptyStore(s generation.Store) error {
	var errs []error
	errs = append(errs, s.Prune())
	errs = append(errs, s.RemoveRefused())
	errs = append(errs, s.RemoveRun())
	for _, name := range []string{record.JournalName, reactivatedName, doubtsName, generation.AccessName, record.FoundName} {
		errs = append(errs, s.Dir.Remove(name+".new"))
		if err := s.Dir.Remove(name + ".bad"); !errors.Is(err, syscall.EISDIR) { // a directory is not ours
			errs = append(errs, err)
		}
		if name != record.FoundName {
			errs = append(errs, s.Dir.Remove(name))
		}
	}
	errs = append(errs, s.Dir.Sync())
	return errors.Join(errs...)
}

// removeState removes the empty store, and the lock and the state directory after the last set.
func (u *Uninstalled) removeState(f *found) error {
	s := f.site
	state, err := safefs.Open(s.Root, s.StateDir)
	if err != nil {
		return err
	}
	defer state.Close()
	if err := state.RemoveIfEmpty(s.Set.Name); err != nil {
		return err
	}
	names, err := state.Names()
	if err != nil {
		return err
	}
	if slices.Contains(names, s.Set.Name) {
		u.warn("%s/%s was not removed: it contains files that are not from omen-agent, or damaged state that was moved aside", s.StateDir, s.Set.Name)
	}
	if slices.ContainsFunc(names, func(name string) bool { return name != lockName && name != "state" }) {
		return state.Sync()
	}
	if err := state.Remove(lockName); err != nil {
		return err
	}
	if err := state.Sync(); err != nil {
		return err
	}
	return removeEmpty(s, s.StateDir)
}

// Detach replaces the links to unsealed keys by files, so that services start after a boot without
// omen-agent. It returns the links whose keys are not in memory. The next installation seals again.
func (i *Installer) Detach() (left []string, err error) {
	err = i.locked((*found).readInstalled, func(f *found) error {
		return f.site.inFolder(func(folder *livedir.Folder) error {
			var keys []livedir.File
			for _, file := range f.layout(f.current) {
				switch {
				case !folder.Leads(file.Name, DefaultRunDir):
				case len(file.Content) == 0:
					left = append(left, f.site.Set.realFolder()+"/"+file.Name)
				default:
					keys = append(keys, livedir.File{File: file.File, Access: file.Access})
				}
			}
			if len(keys) == 0 {
				return nil
			}
			if err := folder.Stage(keys, nil); err != nil {
				return err
			}
			if err := folder.Turn(keys, nil); err != nil {
				return err
			}
			return folder.Clear()
		})
	})
	return left, err
}
