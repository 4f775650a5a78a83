// SPDX-License-Identifier: Apache-2.0

// Package generation keeps the sets of certificates on the disk. A set is a folder,
// gen-NNNNNN, that is written once and whole, and the one rename of the link "current"
// switches from one to another ([Store.SwitchTo]). In each a [Manifest] says what it
// was when it was written, and so what has changed since. The plain form
// of a sealed key is not in the folder but on a tmpfs, below [RunDir].
//
// The package never decides which set is to be current, is proven or may go; it never
// touches a service, a configuration or the link that services read through, and never
// writes into a set that is there but to put modes and owners right.
package generation

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// Names and modes in the folder of generations.
const (
	CurrentName  = "current"     // the link in it
	tempLinkName = "current.new" // becomes current by one rename
	dirMode      = 0o711         // folders on the way: to pass, not to list
)

// Store is the folder of generations of one set.
type Store struct {
	Dir    *safefs.Dir
	Folder string // where services read the set, absolute on the host; "" is not known
	root   string
	set    string // its name
}

// NameOf is the name of a generation's folder.
func NameOf(number int) string { return accepted.name(number) }

// A series is the prefix of numbered folders. Only it and six digits make a name of ours.
type series string

const (
	accepted series = "gen-"
	refused  series = "refused-" // not served, and kept for inspection
)

func (s series) name(number int) string { return fmt.Sprintf("%s%06d", s, number) }

func (s series) parse(name string) (int, bool) {
	number, err := strconv.Atoi(strings.TrimPrefix(name, string(s)))
	return number, err == nil && number >= 0 && number <= record.MaxNumber && name == s.name(number)
}

// list lists the numbers of the series in a folder, sorted.
func (s series) list(dir *safefs.Dir) (numbers []int, err error) {
	names, err := dir.Names()
	for _, name := range names {
		if number, ok := s.parse(name); ok && err == nil {
			numbers = append(numbers, number)
		}
	}
	return numbers, err
}

// prune removes the directories of the series, except those to keep. It continues after a failure.
func (s series) prune(dir *safefs.Dir, keep ...int) error {
	numbers, err := s.list(dir)
	if err != nil {
		return err
	}
	var errs []error
	for _, number := range numbers {
		if !slices.Contains(keep, number) {
			errs = append(errs, dir.RemoveFlat(s.name(number)))
		}
	}
	return errors.Join(errs...)
}

// Open opens the folder of generations.
func Open(root, stateDir, set string) (Store, error) {
	state, err := safefs.Open(root, stateDir)
	if err != nil {
		return Store{}, err
	}
	defer state.Close()
	dir, err := state.Sub(set)
	return Store{Dir: dir, root: root, set: set}, err
}

// Close closes the folder; nothing in it changes.
func (s Store) Close() { s.Dir.Close() }

// Numbers lists the generations, sorted.
func (s Store) Numbers() ([]int, error) { return accepted.list(s.Dir) }

// Has reports that a generation is there.
func (s Store) Has(number int) (bool, error) {
	info, err := s.Dir.Stat(NameOf(number))
	return info.Kind == safefs.Folder, err
}

// Current returns the number that the link names, none without a link.
func (s Store) Current() (int, error) {
	target, err := s.Dir.ReadLink(CurrentName)
	if errors.Is(err, syscall.EINVAL) {
		return record.None, fmt.Errorf("%w: %s/%s is not a symlink", ErrDamaged, s.Dir.Path(), CurrentName)
	}
	if err != nil {
		return record.None, safefs.IgnoreAbsent(err)
	}
	if number, ok := accepted.parse(target); ok {
		return number, nil
	}
	return record.None, fmt.Errorf("%w: %s/%s points to %q, which is not a generation", ErrDamaged, s.Dir.Path(), CurrentName, target)
}

// Next returns a number above every generation there is.
func (s Store) Next() (int, error) {
	numbers, err := s.Numbers()
	refusedNumbers, refusedErr := refused.list(s.Dir)
	if err := errors.Join(err, refusedErr); err != nil {
		return 0, err
	}
	last := slices.Max(slices.Concat([]int{record.None}, numbers, refusedNumbers))
	if last >= record.MaxNumber {
		return record.None, fmt.Errorf("%s: generation numbers are used up", s.Dir.Path())
	}
	return last + 1, nil
}

// Write makes a generation: every file durable, then the manifest, then the
// folder, then the folder's entry. A set that could not be finished is removed.
func (s Store) Write(number int, files []safefs.File, dropIns ...keylime.DropIn) error {
	manifest, err := record.Encode(newManifest(files, dropIns))
	if err != nil {
		return err
	}
	dir, err := s.Dir.Make(NameOf(number), dirMode, 0, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	for _, file := range append(slices.Clip(files), record.File(ManifestName, manifest)) {
		if err := s.writeFile(dir, number, files, file); err != nil {
			removeErr := s.Remove(number)
			return errors.Join(err, removeErr)
		}
	}
	if err := dir.Sync(); err != nil {
		return err
	}
	return s.Dir.Sync()
}

// writeFile writes one file of a generation: a sealed key as a link to the tmpfs.
func (s Store) writeFile(dir *safefs.Dir, number int, files []safefs.File, f safefs.File) error {
	if !fileset.IsSealed(files, f.Name) {
		return dir.Create(f)
	}
	if err := s.writePlaintextKey(number, f); err != nil {
		return err
	}
	return dir.Symlink(s.PlainPath(number, f.Name), f.Name)
}

// Remove takes a generation away, from the disk and from the tmpfs.
func (s Store) Remove(number int) error {
	tmpfsErr := s.removePlaintextKeys(number)
	diskErr := s.Dir.RemoveFlat(NameOf(number))
	return errors.Join(tmpfsErr, diskErr)
}

// Read returns every file of a generation. A key belongs to its service, which may have given
// it a second name or made it too large: it comes without content, and fits no certificate.
func (s Store) Read(number int) ([]safefs.File, error) {
	dir, err := s.Dir.Sub(NameOf(number))
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	return readEach(dir, func(name string) (safefs.File, error) {
		if target, err := dir.ReadLink(name); err == nil && target == s.PlainPath(number, name) {
			return s.readPlaintextKey(number, name)
		}
		file, err := dir.Read(name, keypair.MaxFile)
		if isUnusableFile(err) {
			return safefs.File{Name: name}, nil
		}
		return file, err
	})
}

// ReadPlain reads a folder that holds small regular files and nothing else.
func ReadPlain(dir *safefs.Dir) ([]safefs.File, error) {
	return readEach(dir, func(name string) (safefs.File, error) { return dir.Read(name, keypair.MaxFile) })
}

// isUnusableFile reports whether a read failed because of the file's kind or size.
func isUnusableFile(err error) bool {
	return errors.Is(err, safefs.ErrNotPlain) || errors.Is(err, safefs.ErrTooLarge)
}

func readEach(dir *safefs.Dir, read func(name string) (safefs.File, error)) ([]safefs.File, error) {
	names, err := dir.Names()
	if err != nil {
		return nil, err
	}
	names = slices.DeleteFunc(names, func(name string) bool { return name == ManifestName })
	if len(names) > record.MaxFiles {
		return nil, fmt.Errorf("%s: more than %d files", dir.Path(), record.MaxFiles)
	}
	files := make([]safefs.File, 0, len(names))
	for _, name := range names {
		file, err := read(name)
		if err != nil {
			return nil, err
		}
		files = append(files, file)
	}
	return files, nil
}

// SwitchTo makes a generation current by one rename; none takes the link away.
func (s Store) SwitchTo(number int) error {
	if number == record.None {
		if err := s.Dir.Remove(CurrentName); err != nil {
			return err
		}
		return s.Dir.Sync()
	}
	if err := s.Dir.Remove(tempLinkName); err != nil {
		return err
	}
	err := s.Dir.Symlink(NameOf(number), tempLinkName)
	if err == nil {
		err = s.Dir.Rename(tempLinkName, CurrentName)
	}
	if err != nil {
		removeErr := s.Dir.Remove(tempLinkName)
		return errors.Join(err, removeErr)
	}
	return s.Dir.Sync()
}

// Prune removes all generations but those to keep, also their plain keys.
func (s Store) Prune(keep ...int) error {
	// Nothing needs any of these, so each removal is tried even if another one fails.
	linkErr := s.Dir.Remove(tempLinkName)
	tmpfsErr := s.prunePlaintextKeys(keep)
	diskErr := accepted.prune(s.Dir, keep...)
	syncErr := s.Dir.Sync()
	return errors.Join(linkErr, tmpfsErr, diskErr, syncErr)
}

// PruneRefused removes all refused sets except the last one, if that is complete.
func (s Store) PruneRefused() error {
	numbers, err := refused.list(s.Dir)
	if err != nil {
		return err
	}
	keep := record.None
	if len(numbers) > 0 {
		keep = slices.Max(numbers)
		_, err := s.modTime(refused.name(keep) + "/" + ManifestName)
		if errors.Is(err, fs.ErrNotExist) {
			keep = record.None
		} else if err != nil {
			return err
		}
	}
	if err := refused.prune(s.Dir, keep); err != nil {
		return err
	}
	return s.Dir.Sync()
}

// Before returns the newest generation older than number, or none.
func (s Store) Before(number int) (int, error) {
	numbers, err := s.Numbers()
	i, _ := slices.BinarySearch(numbers, number)
	if err != nil || i == 0 {
		return record.None, err
	}
	return numbers[i-1], nil
}

// Make makes the state directory and the folder of generations.
func Make(root, stateDir, set string) error {
	state, err := MakeState(root, stateDir)
	if err != nil {
		return err
	}
	defer state.Close()
	setDir, err := openOwnedDir(state, set)
	if err != nil {
		return err
	}
	return setDir.Close()
}

// MakeState opens the state directory, made when missing.
func MakeState(root, stateDir string) (*safefs.Dir, error) {
	state, err := safefs.Open(root, stateDir) // root may have put it elsewhere, by a link
	if err == nil {
		return checkOwnedDir(state)
	}
	parent, err := safefs.Open(root, filepath.Dir(stateDir))
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	return openOwnedDir(parent, filepath.Base(stateDir))
}

// openOwnedDir opens a folder that only we can write and all users can pass. It creates a missing one.
func openOwnedDir(parent *safefs.Dir, name string) (*safefs.Dir, error) {
	dir, err := parent.Sub(name)
	if errors.Is(err, fs.ErrNotExist) {
		if dir, err = parent.Make(name, dirMode, os.Geteuid(), os.Getegid()); err == nil {
			err = parent.Sync()
		}
	}
	if err != nil {
		return nil, err
	}
	return checkOwnedDir(dir)
}

// checkOwnedDir checks the owner of a folder and corrects its mode. It closes the folder on an error.
func checkOwnedDir(dir *safefs.Dir) (*safefs.Dir, error) {
	info, err := dir.Self()
	switch {
	case err != nil:
	case info.UID != os.Geteuid():
		err = errhint.Errorf(termsafe.Command("chown", "-h", "root", dir.Path()), "%s belongs to user %d", dir.Path(), info.UID)
	case info.Mode != dirMode:
		err = dir.Chown(dirMode, info.UID, info.GID)
	}
	if err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	return dir, nil
}
