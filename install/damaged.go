// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"syscall"

	"funlab.casa/omen/install/generation"
	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// Damaged state must not stop a renewal. Callers that hold the lock move it aside and go on as if it
// were lost. Readers report it as ErrDamaged. An I/O error is not damage, and changes nothing.

// ErrDamaged means that an entry of the state directory has the wrong type. A renewal repairs that.
var ErrDamaged = generation.ErrDamaged

// explainDamage turns the error of a reader into ErrDamaged if a path is not a directory, and adds
// the remedy.
func (s site) explainDamage(err error) error {
	if errors.Is(err, syscall.ENOTDIR) {
		store := path.Join(s.Root, s.StateDir, s.Set.Name)
		if info, statErr := os.Lstat(store); statErr == nil && info.Mode()&os.ModeSymlink != 0 {
			return errhint.Errorf("replace the symlink "+store+" with the directory that it points to", "%w", err)
		}
		err = fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	if errors.Is(err, ErrDamaged) {
		return &errhint.Error{Err: err, Hint: "omen-agent renew"}
	}
	return err
}

// MoveDamagedAside makes room for the state directory, its lock file and the set's directory, if
// entries of another type have their names. It leaves symlinks alone: an administrator made those.
func (i *Installer) MoveDamagedAside() error {
	s := i.site()
	notDirectory := []safefs.Kind{safefs.Plain, safefs.Other}
	if err := s.moveAsideIf(s.StateDir, notDirectory...); err != nil {
		return err
	}
	if err := s.moveAsideIf(path.Join(s.StateDir, lockName), safefs.Folder, safefs.Other); err != nil {
		return err
	}
	return s.moveAsideIf(path.Join(s.StateDir, s.Set.Name), notDirectory...)
}

func (s site) moveAsideIf(name string, wrong ...safefs.Kind) error {
	parent, err := safefs.Open(s.Root, path.Dir(name))
	if err != nil {
		return safefs.IgnoreAbsent(err)
	}
	defer parent.Close()
	return safefs.Aside{Into: parent, Log: s.Log}.MoveIf(parent, path.Base(name), wrong...)
}

// moveDamagedAside clears the store of entries that block an installation. The journal and the record
// of the original are left to [record.Recall], because the caller has to know that they were damaged.
func moveDamagedAside(f *found) error {
	records := []string{record.JournalName + ".new", record.FoundName + ".new"}
	for _, name := range []string{reactivatedName, doubtsName, generation.AccessName} {
		records = append(records, name, name+".new")
	}
	return f.store.MoveDamagedAside(f.site.Log, records...)
}

// restoreCurrent repairs a store that has lost its current generation, or the symlink to it. Without
// that, the installed files would look like those of another program, which a renewal refuses to replace.
func restoreCurrent(f *found) error {
	if f.current.exists() || f.journal != nil && f.journal.From == record.None { // a first installation was interrupted
		return nil
	}
	number, err := f.store.Current()
	if err != nil {
		return err
	}
	if number > 0 && number != f.original.ByHand() {
		f.site.Log.Warn("the stored copy of the installed certificates is lost", "path", f.store.Dir.Path()+"/"+generation.NameOf(number))
		return f.store.MakeEmpty(number)
	}
	number, err = generationInUse(f)
	if err != nil || number == record.None {
		return err
	}
	f.site.Log.Warn("restored the symlink to the installed certificates", "path", f.store.Dir.Path()+"/"+generation.CurrentName, "generation", number)
	return f.store.SwitchTo(number)
}

// generationInUse returns the issued generation that has the most certificates in common with the
// directory that services read, or record.None if no generation has any.
func generationInUse(f *found) (int, error) {
	best, bestCount := record.None, 1
	err := f.site.inFolder(func(folder *livedir.Folder) error {
		all, err := loadAll(f)
		for _, s := range all {
			if count := countInUse(f, folder, s); s.ours && count >= bestCount {
				best, bestCount = s.number, count
			}
		}
		return err
	})
	return best, err
}

// countInUse counts the files of a generation that services read, and that contain one of its leaf
// certificates or link to one of its keys. CA files do not count: other generations have the same.
func countInUse(f *found, folder *livedir.Folder, s snapshot) (count int) {
	certificates := s.certificates(f.site.Log)
	for _, file := range f.layout(s) {
		alone := snapshot{files: []safefs.File{file.File}}
		hasLeaf := slices.ContainsFunc(certificates, func(c Certificate) bool { return alone.contains(s.leaf(c.Name)) })
		difference := folder.Differs(file)
		if (hasLeaf || file.Link != "") && (difference == livedir.Same || difference == livedir.Reowned) {
			count++
		}
	}
	return count
}

// withoutLostFiles removes the names of files that omen-agent has installed, and whose stored copies
// are lost.
func withoutLostFiles(f *found, names []string) ([]string, error) {
	if !f.current.ours {
		return names, nil
	}
	manifest, _, err := f.store.Inspect(f.current.number)
	if err != nil || manifest == nil && len(f.current.files) == 0 { // all are lost
		return nil, err
	}
	return slices.DeleteFunc(names, func(name string) bool { return manifest.Entry(name) != nil }), nil
}

// hasLostFiles reports whether an issued generation is known to lack files, or to have changed ones.
// Such a generation must not be copied over files that work.
func hasLostFiles(f *found, s snapshot) bool {
	if !s.ours {
		return false
	}
	_, damage, err := f.store.Inspect(s.number)
	return err == nil && slices.ContainsFunc(damage, Damage.Lost)
}

// checkLostOriginal refuses to remove files that work if the files that they have replaced cannot
// be restored. An interrupted uninstallation has deleted the stored originals itself, but only after
// the symlink to the current generation.
func checkLostOriginal(f *found) error {
	stored, err := originalIsStored(f)
	if err != nil || stored || f.original.ByHand() == record.None || !f.current.exists() {
		return err
	}
	if len(f.original.Folder.Files) == 0 {
		f.original.Folder = nil // nothing is lost
		return nil
	}
	lost := f.store.Dir.Path() + "/" + generation.NameOf(f.original.ByHand())
	return errhint.Errorf("restore it from a backup. To uninstall without those files, first run: "+termsafe.Command("mkdir", lost),
		"cannot restore the files that were in %s before: their stored copy %s is missing", f.site.Set.Folder, lost)
}
