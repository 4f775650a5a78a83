// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/install/generation"
	"funlab.casa/omen/install/internal/dirlink"
	"funlab.casa/omen/install/internal/dirscan"
	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/safefs"
)

// found is a host as an installation finds it. Only this file writes it, and not after the new
// generation has been stored.
type found struct {
	site site

	// The store.
	store      generation.Store
	current    snapshot
	proven     snapshot        // the target of a rollback
	journal    *record.Journal // of an earlier change that was not proven; nil for none
	badJournal bool            // there is such a journal, and it cannot be read
	undone     bool            // that change has just been undone, but its services were not restarted
	original   *record.Found   // the host before the first installation; nil if this is the first

	// The set's path.
	parent     *safefs.Dir // the directory that it is in; nil if that is missing
	madeParent bool
	path       dirlink.State
	oldLayout  bool // the symlink of omen-agent v0.1 is there
	adopts     bool // an original folder is where Keylime's symlink belongs

	// The configuration.
	members  []*member
	general  *member    // the only member of a set that is not Keylime's; else nil
	programs []*program // in the order in which they restart
	dropIns  []keylime.DropIn
}

// newFound returns a host of which nothing has been read yet. The caller closes it.
func newFound(i *Installer) *found { return &found{site: i.site()} }

// run runs steps until one fails.
func (f *found) run(steps ...func(*found) error) error {
	for _, step := range steps {
		if err := step(f); err != nil {
			return err
		}
	}
	return nil
}

// survey learns all that an installation has to know, and refuses what cannot be installed. It
// changes nothing but what an interrupted installation has left half done.
func (f *found) survey(ctx context.Context, items []Item) error {
	if err := checkIdle(ctx, f.site, items); err != nil {
		return err
	}
	if err := generation.Make(f.site.Root, f.site.StateDir, f.site.Set.Name); err != nil {
		return err
	}
	if err := f.run((*found).readLocked, (*found).openParent, (*found).undoUnsettled, (*found).recoverIfNeeded); err != nil {
		return err
	}
	if err := f.lookUpForChange(ctx, items); err != nil {
		return err
	}
	for _, p := range f.programs {
		p.before = observe(ctx, f, p)
	}
	return nil
}

// readLocked reads the store for a caller that holds the lock. It moves damaged state aside.
func (f *found) readLocked() error {
	err := f.run((*found).openStore, moveDamagedAside, (*found).readRepaired)
	if err == nil && f.original == nil && f.current.exists() {
		f.original, err = guessOriginal(f)
	}
	if err != nil {
		return err
	}
	if err := f.original.Moved(f.site.Set.Folder); err != nil {
		return err
	}
	if f.proven = f.current; f.journal != nil && f.journal.From != f.current.number {
		f.proven, err = lastProven(f)
	}
	return err
}

// readRepaired reads the store, and repairs the symlinks that it has lost.
func (f *found) readRepaired() error {
	if err := f.read(record.Recall); err != nil {
		return err
	}
	if err := restoreCurrent(f); err != nil {
		return err
	}
	number, err := f.store.Current()
	if err == nil && number != f.current.number {
		f.current, err = f.load(number)
	}
	if err != nil || !f.current.ours {
		return err
	}
	relinked, err := f.store.RelinkSealedKeys(number, f.site.Log)
	if err == nil && relinked {
		f.current, err = f.load(number)
	}
	return err
}

// readInstalled reads the store without changing it. Nothing installed is ErrNotInstalled.
func (f *found) readInstalled() error {
	err := f.read(peek)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return errors.Join(ErrNotInstalled, err)
	case err == nil && !f.current.exists():
		return ErrNotInstalled
	}
	return f.site.explainDamage(err)
}

func (f *found) openStore() (err error) {
	if f.store.Dir == nil {
		f.store, err = generation.Open(f.site.Root, f.site.StateDir, f.site.Set.Name)
		f.store.Folder = f.site.Set.realFolder()
	}
	return err
}

// read reads the current generation and the records. The number comes first: a reader without the
// lock then sees the journal of a generation that is not proven.
func (f *found) read(recall recaller) (err error) {
	if err := f.openStore(); err != nil {
		return err
	}
	number, err := f.store.Current()
	if err != nil {
		return err
	}
	if f.journal, f.badJournal, err = readRecord(f, recall, record.JournalName, &record.Journal{}); err != nil {
		return err
	}
	if f.original, _, err = readRecord(f, recall, record.FoundName, &record.Found{}); err != nil {
		return err
	}
	f.current, err = f.load(number)
	return err
}

func (f *found) openParent() (err error) {
	f.parent, err = safefs.Open(f.site.Root, f.site.Set.parent())
	return safefs.IgnoreAbsent(err)
}

// undoUnsettled returns to the proven generation if an earlier change ended while it wrote settings
// or links. The journal stays, because services may have something else in memory.
func (f *found) undoUnsettled() error {
	if !f.journal.Unsettled() || f.proven.number != f.journal.From { // or the proven generation is gone
		return nil
	}
	if f.proven.unreadable != nil {
		return f.proven.unreadable
	}
	if f.parent != nil {
		if err := undoSettings(f, f.journal); err != nil {
			return err
		}
	}
	f.undone = true
	return f.startFrom(f.proven)
}

// recoverIfNeeded recovers if there is a journal, or something is parked beside the set's path.
func (f *found) recoverIfNeeded() error {
	if f.parent == nil {
		return nil
	}
	names, err := f.parent.Names()
	parked := func(name string) bool { return strings.HasPrefix(name, "."+f.site.Set.base()+".omen") }
	if err != nil || f.journal == nil && !slices.ContainsFunc(names, parked) {
		return err
	}
	return recoverFolder(f)
}

// lookUpForChange is lookUp, with what only a caller that writes files has to know.
func (f *found) lookUpForChange(ctx context.Context, items []Item) (err error) {
	if err := f.findMembers(ctx, items); err != nil {
		return err
	}
	for _, m := range f.members {
		if m.owner, err = finalOwner(ctx, f, m); err != nil {
			return err
		}
	}
	for _, p := range f.programs {
		p.credentials, p.action = credentialsOf(ctx, f.site.Set, p)
	}
	if m := f.general; m != nil {
		if reader, shared := dirscan.Of(f.site.Root, f.site.Set.Folder); shared {
			m.item.Files.Alone, err = shareFolder(f, reader, m.item)
		}
	}
	if err != nil {
		return err
	}
	return f.run((*found).findDropIns, (*found).readPath)
}

// lookUp finds what is configured: the members and Keylime's settings.
func (f *found) lookUp(ctx context.Context, items []Item) error {
	if err := f.findMembers(ctx, items); err != nil {
		return err
	}
	return f.findDropIns()
}

// findMembers judges the items, and finds their services and the owners of their keys.
func (f *found) findMembers(ctx context.Context, items []Item) error {
	members, err := judge(items, f.site.Set)
	if err != nil {
		return err
	}
	f.findPrograms(ctx, members)
	for _, m := range servers(members) {
		if m.missing != nil {
			return m.wrap(m.missing)
		}
	}
	return errors.Join(f.findOwners()...)
}

// findDropIns makes Keylime's settings. They get the owners of the keys.
func (f *found) findDropIns() (err error) {
	if f.general == nil {
		f.dropIns, err = checkedDropIns(f)
	}
	return err
}

// findPrograms finds the services that read the members.
func (f *found) findPrograms(ctx context.Context, members []*member) {
	f.members, f.general = members, memberOf(members, General)
	for _, server := range servers(members) {
		p, err := findProgram(ctx, f.site, server)
		if server.missing = err; err != nil {
			continue
		}
		f.programs = append(f.programs, p)
		for _, m := range members {
			if m.profile.Service == p.profile.Name {
				m.program, p.reads = p, append(p.reads, m)
			}
		}
	}
}

func (f *found) findOwners() (errs []error) {
	for _, m := range f.members {
		var err error
		if m.owner.user, err = configuredOwner(f.site, m); err != nil {
			errs = append(errs, m.wrap(err))
		}
	}
	return errs
}

// readPath decides what is at the set's path.
func (f *found) readPath() error {
	if f.parent == nil {
		return nil
	}
	set := f.site.Set
	info, err := f.parent.Stat(set.base())
	target := ""
	if err == nil && info.Kind == safefs.Link {
		target, err = f.parent.ReadLink(set.base())
	}
	if f.oldLayout = target == f.site.oldTarget(); !path.IsAbs(target) {
		target = path.Join(set.parent(), target)
	}
	movedByRoot := info.Kind == safefs.Link && !set.linked() && !strings.HasPrefix(path.Clean(target), f.site.StateDir+"/")
	switch {
	case err != nil:
	case f.oldLayout:
		f.path = dirlink.Linked
	case info.Kind == safefs.Folder || movedByRoot:
		f.path = dirlink.Filled
	default:
		f.path, err = f.place().State()
	}
	f.adopts = set.linked() && f.path == dirlink.Filled
	return err
}

func (f *found) place() dirlink.Place {
	return dirlink.Place{Dir: f.parent, Folder: f.site.Set.Folder, Target: f.site.Set.realFolder()}
}

// makeParent makes the directory that the set's path is in: /etc/keylime is missing if the main
// files are in /usr/etc. The directory above must exist, except /etc/ssl, which comes with OpenSSL.
func (f *found) makeParent() error {
	if f.parent != nil {
		return nil
	}
	if above := path.Dir(f.site.Set.parent()); above != "/etc/ssl" {
		dir, err := safefs.Open(f.site.Root, above)
		if err != nil {
			return err
		}
		defer dir.Close()
	}
	made, err := livedir.Make(f.site.Root, f.site.Set.parent())
	if err != nil {
		return err
	}
	defer made.Close()
	f.madeParent = true
	f.parent, err = safefs.Open(f.site.Root, f.site.Set.parent())
	return err
}

// startFrom makes a generation the current and the proven one, before a change begins.
func (f *found) startFrom(s snapshot) error {
	f.current, f.proven = s, s
	return f.store.SwitchTo(s.number)
}

// setOriginal replaces the record of the original, before a change begins.
func (f *found) setOriginal(original *record.Found) error {
	f.original = original
	return writeOriginal(f, original)
}

// rewind restores what a postponed installation had found, from its journal.
func (f *found) rewind() (err error) {
	for _, p := range f.programs {
		p.before = recallObservation(f.journal.Reload.Before)
	}
	if !f.proven.exists() && f.original != nil && f.original.Folder == nil { // the first installation, into a new folder
		f.path, f.original = dirlink.Absent, nil
	}
	f.current, err = f.load(f.journal.Reload.Was)
	return err
}

func (f *found) close() {
	for _, p := range f.programs {
		p.controller.Close()
	}
	for _, dir := range []*safefs.Dir{f.parent, f.store.Dir} {
		if dir != nil {
			dir.Close()
		}
	}
}
