// SPDX-License-Identifier: Apache-2.0

// Package generation stores certificate sets on disk. Each version of a set is a generation: a
// directory named gen-NNNNNN that is written once. The symlink "current" selects a generation, and
// is switched with a single rename.
//
// Start with [Open], [Store.Write] and [Store.SwitchTo]. Each generation has a [Manifest], which
// [Store.Inspect] uses to detect later changes. The plaintext of a sealed key is not stored in the
// generation, but on a tmpfs below [RunDir].
//
// The caller decides which generation is current, verified or obsolete. The package never touches a
// service or a configuration file, and never modifies the live directory. It never rewrites the
// content of an existing generation, but it does restore modes, owners and the symlinks to sealed
// keys.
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

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// Names and modes in the directory of generations.
const (
	CurrentName  = "current"     // symlink to the current generation
	tempLinkName = "current.new" // temporary symlink that is renamed to CurrentName
	dirMode      = 0o711         // other users may traverse a directory, but not list it
)

// Store is the directory that holds the generations of one certificate set.
type Store struct {
	Dir    *safefs.Dir
	Folder string // absolute path of the live directory on the host; "" if unknown
	root   string
	set    string // name of the certificate set
}

// NameOf returns the name of a generation's directory.
func NameOf(number int) string { return acceptedPrefix.name(number) }

// A dirPrefix is the name prefix of a sequence of numbered directories. A name belongs to the series
// only if it consists of the prefix and exactly six digits.
type dirPrefix string

const (
	acceptedPrefix dirPrefix = "gen-"
	refusedPrefix  dirPrefix = "refused-" // prefix of rolled-back generations, which are kept for inspection
)

func (p dirPrefix) name(number int) string { return fmt.Sprintf("%s%06d", p, number) }

func (p dirPrefix) parse(name string) (int, bool) {
	number, err := strconv.Atoi(strings.TrimPrefix(name, string(p)))
	return number, err == nil && number >= 0 && number <= record.MaxNumber && name == p.name(number)
}

// list returns the numbers of the series' directories in dir, in ascending order.
func (p dirPrefix) list(dir *safefs.Dir) (numbers []int, err error) {
	names, err := dir.Names()
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		if number, ok := p.parse(name); ok {
			numbers = append(numbers, number)
		}
	}
	return numbers, nil
}

// prune removes the directories of the series, except those listed in keep. It continues after a
// failure.
func (p dirPrefix) prune(dir *safefs.Dir, keep ...int) error {
	numbers, err := p.list(dir)
	if err != nil {
		return err
	}
	var errs []error
	for _, number := range numbers {
		if !slices.Contains(keep, number) {
			errs = append(errs, dir.RemoveFlatDir(p.name(number)))
		}
	}
	return errors.Join(errs...)
}

// Open opens the store of the named certificate set. The caller must close the store.
func Open(root, stateDir, set string) (Store, error) {
	state, err := safefs.Open(root, stateDir)
	if err != nil {
		return Store{}, err
	}
	defer state.Close()
	dir, err := state.OpenSubdir(set)
	return Store{Dir: dir, root: root, set: set}, err
}

// Close closes the store's directory handle.
func (s Store) Close() { s.Dir.Close() }

// Numbers returns the numbers of all generations, in ascending order.
func (s Store) Numbers() ([]int, error) { return acceptedPrefix.list(s.Dir) }

// Has reports whether a generation exists.
func (s Store) Has(number int) (bool, error) {
	info, err := s.Dir.Stat(NameOf(number))
	return info.Kind == safefs.Directory, err
}

// Current returns the number of the current generation, or [record.None] if the "current" symlink
// does not exist.
func (s Store) Current() (int, error) {
	target, err := s.Dir.ReadLink(CurrentName)
	if errors.Is(err, syscall.EINVAL) {
		return record.None, fmt.Errorf("%w: %s/%s is not a symlink", ErrDamaged, s.Dir.Path(), CurrentName)
	}
	if err != nil {
		return record.None, safefs.IgnoreNotExist(err)
	}
	if number, ok := acceptedPrefix.parse(target); ok {
		return number, nil
	}
	return record.None, fmt.Errorf("%w: %s/%s points to %q, which is not a generation", ErrDamaged, s.Dir.Path(), CurrentName, target)
}

// Next returns a number that is higher than that of every existing or refused generation.
func (s Store) Next() (int, error) {
	numbers, err := s.Numbers()
	refusedNumbers, refusedErr := refusedPrefix.list(s.Dir)
	if err := errors.Join(err, refusedErr); err != nil {
		return 0, err
	}
	last := slices.Max(slices.Concat([]int{record.None}, numbers, refusedNumbers))
	if last >= record.MaxNumber {
		return record.None, fmt.Errorf("%s: generation numbers are used up", s.Dir.Path())
	}
	return last + 1, nil
}

// Write durably creates a generation. It writes and syncs each file and then the manifest, and
// finally syncs the generation's directory and its parent. If a file cannot be written, Write
// removes the incomplete generation.
func (s Store) Write(number int, files []safefs.File, dropIns ...keylime.DropIn) error {
	manifest, err := record.Encode(newManifest(files, dropIns))
	if err != nil {
		return err
	}
	dir, err := s.Dir.Mkdir(NameOf(number), dirMode, 0, 0)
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

// writeFile writes one file of a generation. It writes the plaintext of a sealed key to the tmpfs,
// and creates only a symlink in the generation.
func (s Store) writeFile(dir *safefs.Dir, number int, files []safefs.File, f safefs.File) error {
	if !fileset.IsSealed(files, f.Name) {
		return dir.Create(f)
	}
	if err := s.writePlaintextKey(number, f); err != nil {
		return err
	}
	return dir.Symlink(s.PlainPath(number, f.Name), f.Name)
}

// Remove deletes a generation from the disk and from the tmpfs.
func (s Store) Remove(number int) error {
	tmpfsErr := s.removePlaintextKeys(number)
	diskErr := s.Dir.RemoveFlatDir(NameOf(number))
	return errors.Join(tmpfsErr, diskErr)
}

// Read returns all files of a generation except the manifest.
//
// A service owns its key file, and can hard-link or enlarge it. Read returns such a file with empty
// content, so that the key matches no certificate.
func (s Store) Read(number int) ([]safefs.File, error) {
	dir, err := s.Dir.OpenSubdir(NameOf(number))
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

// ReadRegularFiles reads all files in a directory. It fails unless each entry is a small regular
// file.
func ReadRegularFiles(dir *safefs.Dir) ([]safefs.File, error) {
	return readEach(dir, func(name string) (safefs.File, error) { return dir.Read(name, keypair.MaxFile) })
}

// isUnusableFile reports whether a read failed because of the file's type, link count or size.
func isUnusableFile(err error) bool {
	return errors.Is(err, safefs.ErrUnsafeFile) || errors.Is(err, safefs.ErrTooLarge)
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

// SwitchTo atomically points the "current" symlink at the given generation. If number is
// [record.None], it removes the symlink.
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

// Prune removes all generations that are not listed in keep, including their plaintext keys.
func (s Store) Prune(keep ...int) error {
	// The removals are independent, so each is attempted even if another fails.
	linkErr := s.Dir.Remove(tempLinkName)
	tmpfsErr := s.prunePlaintextKeys(keep)
	diskErr := acceptedPrefix.prune(s.Dir, keep...)
	syncErr := s.Dir.Sync()
	return errors.Join(linkErr, tmpfsErr, diskErr, syncErr)
}

// PruneRefused removes the refused generations. It keeps the newest one, provided that it has a
// manifest.
func (s Store) PruneRefused() error {
	numbers, err := refusedPrefix.list(s.Dir)
	if err != nil {
		return err
	}
	keep := record.None
	if len(numbers) > 0 {
		keep = slices.Max(numbers)
		_, err := s.modTime(refusedPrefix.name(keep) + "/" + ManifestName)
		if errors.Is(err, fs.ErrNotExist) {
			keep = record.None
		} else if err != nil {
			return err
		}
	}
	if err := refusedPrefix.prune(s.Dir, keep); err != nil {
		return err
	}
	return s.Dir.Sync()
}

// Before returns the newest generation that is older than number, or [record.None] if there is no
// such generation.
func (s Store) Before(number int) (int, error) {
	numbers, err := s.Numbers()
	i, _ := slices.BinarySearch(numbers, number)
	if err != nil || i == 0 {
		return record.None, err
	}
	return numbers[i-1], nil
}

// Make creates the state directory and the certificate set's directory of generations, if they are
// missing.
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

// MakeState opens the state directory, and creates it if necessary.
func MakeState(root, stateDir string) (*safefs.Dir, error) {
	state, err := safefs.Open(root, stateDir) // follows the symlink if the operator moved the directory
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

// openOwnedDir opens a directory that only the current user can write to and all users can
// traverse. It creates the directory if necessary.
func openOwnedDir(parent *safefs.Dir, name string) (*safefs.Dir, error) {
	dir, err := parent.OpenSubdir(name)
	if errors.Is(err, fs.ErrNotExist) {
		dir, err = parent.Mkdir(name, dirMode, os.Geteuid(), os.Getegid())
		if err == nil {
			err = parent.Sync()
		}
	}
	if err != nil {
		return nil, err
	}
	return checkOwnedDir(dir)
}

// checkOwnedDir verifies that the current user owns dir, and corrects its mode. It closes dir on
// error.
func checkOwnedDir(dir *safefs.Dir) (*safefs.Dir, error) {
	info, err := dir.StatSelf()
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
