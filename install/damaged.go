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

// addDamageHint turns the error of a reader into ErrDamaged if a path is not a directory, and adds
// the remedy.
func (cfg installerConfig) addDamageHint(err error) error {
	if errors.Is(err, syscall.ENOTDIR) {
		store := path.Join(cfg.Root, cfg.StateDir, cfg.Set.Name)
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
	cfg := i.config()
	notDirectory := []safefs.Kind{safefs.Plain, safefs.Other}
	if err := cfg.moveAsideIf(cfg.StateDir, notDirectory...); err != nil {
		return err
	}
	if err := cfg.moveAsideIf(path.Join(cfg.StateDir, lockFile), safefs.Folder, safefs.Other); err != nil {
		return err
	}
	return cfg.moveAsideIf(path.Join(cfg.StateDir, cfg.Set.Name), notDirectory...)
}

func (cfg installerConfig) moveAsideIf(name string, wrongKinds ...safefs.Kind) error {
	parent, err := safefs.Open(cfg.Root, path.Dir(name))
	if err != nil {
		return safefs.IgnoreAbsent(err)
	}
	defer parent.Close()
	return safefs.Aside{Into: parent, Log: cfg.Log}.MoveIf(parent, path.Base(name), wrongKinds...)
}

// moveDamagedAside clears the store of entries that block an installation. The journal and the record
// of the original are left to [record.Recall], because the caller has to know that they were damaged.
func moveDamagedAside(hs *hostState) error {
	records := []string{record.JournalName + ".new", record.FoundName + ".new"}
	for _, name := range []string{reactivationsFile, unverifiedFile, generation.AccessName} {
		records = append(records, name, name+".new")
	}
	return hs.store.MoveDamagedAside(hs.config.Log, records...)
}

// repairCurrentGeneration repairs a store that has lost its current generation, or the symlink to it. Without
// that, the installed files would look like those of another program, which a renewal refuses to replace.
func repairCurrentGeneration(hs *hostState) error {
	if hs.current.exists() || hs.journal != nil && hs.journal.From == record.None { // a first installation was interrupted
		return nil
	}
	number, err := hs.store.Current()
	if err != nil {
		return err
	}
	if number > 0 && number != hs.original.ByHand() {
		hs.config.Log.Warn("the stored copy of the installed certificates is lost", "path", hs.store.Dir.Path()+"/"+generation.NameOf(number))
		return hs.store.MakeEmpty(number)
	}
	number, err = generationInUse(hs)
	if err != nil || number == record.None {
		return err
	}
	hs.config.Log.Warn("restored the symlink to the installed certificates", "path", hs.store.Dir.Path()+"/"+generation.CurrentName, "generation", number)
	return hs.store.SwitchTo(number)
}

// generationInUse returns the issued generation that has the most certificates in common with the
// directory that services read, or record.None if no generation has any.
func generationInUse(hs *hostState) (int, error) {
	best, bestCount := record.None, 1
	err := hs.config.withLiveDir(func(dir *livedir.Folder) error {
		snapshots, err := loadAllGenerations(hs)
		for _, snap := range snapshots {
			if count := countFilesInUse(hs, dir, snap); snap.managed && count >= bestCount {
				best, bestCount = snap.number, count
			}
		}
		return err
	})
	return best, err
}

// countFilesInUse counts the files of a generation that services read, and that contain one of its leaf
// certificates or link to one of its keys. CA files do not count: other generations have the same.
func countFilesInUse(hs *hostState, dir *livedir.Folder, snap snapshot) (count int) {
	certificates := snap.certificates(hs.config.Log)
	for _, file := range hs.liveFiles(snap) {
		singleFile := snapshot{files: []safefs.File{file.File}}
		hasLeaf := slices.ContainsFunc(certificates, func(c Certificate) bool { return singleFile.contains(snap.leaf(c.Name)) })
		difference := dir.Differs(file)
		if (hasLeaf || file.Link != "") && (difference == livedir.Same || difference == livedir.Reowned) {
			count++
		}
	}
	return count
}

// withoutLostFiles removes the names of files that omen-agent has installed, and whose stored copies
// are lost.
func withoutLostFiles(hs *hostState, names []string) ([]string, error) {
	if !hs.current.managed {
		return names, nil
	}
	manifest, _, err := hs.store.Inspect(hs.current.number)
	if err != nil || manifest == nil && len(hs.current.files) == 0 { // all are lost
		return nil, err
	}
	return slices.DeleteFunc(names, func(name string) bool { return manifest.Entry(name) != nil }), nil
}

// hasLostFiles reports whether an issued generation is known to lack files, or to have changed ones.
// Such a generation must not be copied over files that work.
func hasLostFiles(hs *hostState, snap snapshot) bool {
	if !snap.managed {
		return false
	}
	_, damage, err := hs.store.Inspect(snap.number)
	return err == nil && slices.ContainsFunc(damage, Damage.Lost)
}

// checkLostOriginal refuses to remove files that work if the files that they have replaced cannot
// be restored. An interrupted uninstallation has deleted the stored originals itself, but only after
// the symlink to the current generation.
func checkLostOriginal(hs *hostState) error {
	stored, err := originalIsStored(hs)
	if err != nil || stored || hs.original.ByHand() == record.None || !hs.current.exists() {
		return err
	}
	if len(hs.original.Folder.Files) == 0 {
		hs.original.Folder = nil // nothing is lost
		return nil
	}
	lost := hs.store.Dir.Path() + "/" + generation.NameOf(hs.original.ByHand())
	return errhint.Errorf("restore it from a backup. To uninstall without those files, first run: "+termsafe.Command("mkdir", lost),
		"cannot restore the files that were in %s before: their stored copy %s is missing", hs.config.Set.Folder, lost)
}
