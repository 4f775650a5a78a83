// SPDX-License-Identifier: Apache-2.0

package generation

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// RunDir has the plain form of keys that are sealed on the disk, until the next boot.
const RunDir = "/run/omen-agent"

// ErrNotMemory means that plain keys would be written to a disk.
var ErrNotMemory = errors.New("not a file system in memory")

// openMemory opens the parent of RunDir, which must be in memory.
func openMemory(root string) (*safefs.Dir, error) {
	dir, err := safefs.Open(root, path.Dir(RunDir))
	if err != nil {
		return nil, err
	}
	memory, err := dir.InMemory()
	if err == nil && !memory {
		err = errhint.Errorf("mount a tmpfs there, or keep keys in files: key = \"file\"", "%s is %w", dir.Path(), ErrNotMemory)
	}
	if err != nil {
		dir.Close()
		return nil, err
	}
	return dir, nil
}

// InMemory returns an error if the host has no tmpfs for the plain form of sealed keys.
func InMemory(root string) error {
	dir, err := openMemory(root)
	if err != nil {
		return err
	}
	return dir.Close()
}

// RunFolder opens the folder of a set's plain keys, made when missing.
func RunFolder(root, set string) (*safefs.Dir, error) {
	dir, err := openMemory(root)
	for _, name := range []string{path.Base(RunDir), set} {
		if err != nil {
			return nil, err
		}
		defer dir.Close()
		dir, err = ownFolder(dir, name)
	}
	return dir, err
}

// inOwnRun calls do in the folder of a generation's plain keys, which it creates if necessary.
func (s Store) inOwnRun(number int, do func(*safefs.Dir) error) error {
	set, err := RunFolder(s.root, s.set)
	if err != nil {
		return err
	}
	defer set.Close()
	if err := s.label(set); err != nil {
		return err
	}
	run, err := ownFolder(set, NameOf(number))
	if err != nil {
		return err
	}
	defer run.Close()
	return do(run)
}

// label gives the folder of plain keys the SELinux label of the folder that links to them. RunDir gets
// that of its parent: if a script has created it, it has a label that services may not pass.
func (s Store) label(set *safefs.Dir) error {
	if s.Folder == "" {
		return nil
	}
	if err := s.labelLike(s.Folder, set); err != nil {
		return err
	}
	return s.in(RunDir, func(run *safefs.Dir) error { return s.labelLike(path.Dir(RunDir), run) })
}

func (s Store) labelLike(name string, dir *safefs.Dir) error {
	folder, err := livedir.Open(s.root, name)
	if err != nil {
		return safefs.IgnoreAbsent(err)
	}
	defer folder.Close()
	return folder.LabelLike(dir)
}

// in calls do in a folder of the host, if that exists.
func (s Store) in(folder string, do func(*safefs.Dir) error) error {
	dir, err := safefs.Open(s.root, folder)
	if err != nil {
		return safefs.IgnoreAbsent(err)
	}
	defer dir.Close()
	return do(dir)
}

func (s Store) runPath() string { return path.Join(RunDir, s.set) }

// PlainPath is where the plain form of a sealed key, or a form of it, lies: what its link says.
func (s Store) PlainPath(number int, name string) string {
	return path.Join(RunDir, s.set, NameOf(number), name)
}

// writePlain puts a key on the tmpfs, in one step, with the ACL that is written down for it.
func (s Store) writePlain(number int, key safefs.File) error {
	recorded, err := s.readAccess()
	if err != nil {
		return err
	}
	name := key.Name
	key.Name += ".new"
	return s.inOwnRun(number, func(run *safefs.Dir) error {
		if err := run.Remove(key.Name); err != nil {
			return err
		}
		err := run.Create(key)
		if acl := recorded[name]; err == nil && acl != nil {
			err = acl.Give(run, key.Name, key.Mode)
		}
		if err == nil {
			err = run.Rename(key.Name, name)
		}
		if err != nil {
			removeErr := run.Remove(key.Name)
			return errors.Join(err, removeErr)
		}
		return nil
	})
}

// readPlain reads a key from the tmpfs; one that is not there has no content.
func (s Store) readPlain(number int, name string) (key safefs.File, err error) {
	err = s.in(s.PlainPath(number, ""), func(run *safefs.Dir) error {
		if key, err = run.Read(name, keypair.MaxFile); unusable(err) {
			return nil
		}
		return safefs.IgnoreAbsent(err)
	})
	key.Name = name
	return key, err
}

// removePlain takes the plain keys of a generation off the tmpfs.
func (s Store) removePlain(number int) error {
	return s.in(s.runPath(), func(dir *safefs.Dir) error { return dir.RemoveFlat(NameOf(number)) })
}

// prunePlain removes the plain keys of all other generations, also of those that no longer exist.
func (s Store) prunePlain(keep []int) error {
	return s.in(s.runPath(), func(dir *safefs.Dir) error { return accepted.prune(dir, keep...) })
}

// RemoveRun takes this set's plain keys off the tmpfs, and the folders for them.
func (s Store) RemoveRun() error {
	remove := func(name string) error {
		return s.in(path.Dir(name), func(above *safefs.Dir) error { return above.RemoveIfEmpty(path.Base(name)) })
	}
	if err := s.prunePlain(nil); err != nil {
		return err
	}
	if err := remove(s.runPath()); err != nil {
		return err
	}
	return remove(RunDir)
}

// Unseal opens every sealed key of a set whose plain form is not there, or is
// another key by now. It returns the names of the certificates.
func (s Store) Unseal(ctx context.Context, number int, files []safefs.File, open fileset.Opener) ([]string, error) {
	var opened []string
	var errs []error
	for _, sealed := range files {
		name, isSealed := strings.CutSuffix(sealed.Name, fileset.SealedSuffix)
		if !isSealed || fileset.PlainFits(files, name) && fileset.FormsFit(s.root, files, name) {
			continue
		}
		if err := s.UnsealOne(ctx, number, files, sealed, open); err != nil {
			errs = append(errs, fmt.Errorf("certificate %s: %w", name, err))
			continue
		}
		opened = append(opened, name)
	}
	return opened, errors.Join(errs...)
}

// UnsealOne puts one key where its service reads it, with the forms that hold it.
func (s Store) UnsealOne(ctx context.Context, number int, files []safefs.File, sealed safefs.File, open fileset.Opener) error {
	key, err := fileset.Unseal(ctx, files, sealed, open)
	if err != nil {
		return err
	}
	name := strings.TrimSuffix(sealed.Name, fileset.SealedSuffix)
	plain := safefs.File{Name: name + ".key", Mode: fileset.ModeOfKey(files, name), UID: sealed.UID, GID: sealed.GID, Content: key}
	forms, err := fileset.KeyForms(s.root, files, plain)
	for _, form := range append([]safefs.File{plain}, forms...) {
		if err := s.writePlain(number, form); err != nil {
			return err
		}
	}
	return err
}

// AccessName is the file that records the ACLs of a set's files. It lies beside the generations.
// Sealed keys need it: their plain form, with its ACL, is in memory and lost at each boot.
const AccessName = "access"

const accessVersion = 1

type access struct {
	Version int                       `json:"version"`
	Files   map[string]livedir.Access `json:"files"` // by name
}

// Check refuses what no version of ours has written.
func (a *access) Check() error {
	if a.Version != accessVersion || len(a.Files) > record.MaxFiles {
		return errors.New("record of ACLs of another version, or too long")
	}
	for name, acl := range a.Files {
		if err := acl.Check(); err != nil || !record.IsFileName(name) {
			return fmt.Errorf("record has an invalid ACL for %q", name)
		}
	}
	return nil
}

// Access returns the recorded ACLs by file name. It returns none if the record cannot be read.
func (s Store) Access() map[string]livedir.Access {
	files, _ := s.readAccess() //nolint:errcheck // methods that change ACLs or the record call readAccess
	return files
}

// readAccess returns the recorded ACLs by file name. A missing or corrupt record has none.
func (s Store) readAccess() (map[string]livedir.Access, error) {
	a := &access{}
	err := record.Read(s.Dir, AccessName, a)
	switch {
	case record.Unreadable(err):
		return map[string]livedir.Access{}, err
	case err == nil && a.Files != nil:
		return a.Files, nil
	}
	return map[string]livedir.Access{}, nil
}

// Remember writes down which ACLs the files of the set have where services read them.
func (s Store) Remember(names []string) error {
	now, changed, err := s.accessNow(names)
	switch {
	case err != nil || !changed:
		return err
	case len(now) == 0:
		return record.Forget(s.Dir, AccessName)
	}
	return record.Write(s.Dir, AccessName, &access{Version: accessVersion, Files: now})
}

// Remembers reports that the record is as the files are.
func (s Store) Remembers(names []string) (bool, error) {
	_, changed, err := s.accessNow(names)
	return !changed, err
}

// accessNow returns the record as it should be. A missing key keeps its last ACL.
func (s Store) accessNow(names []string) (now map[string]livedir.Access, changed bool, err error) {
	before, err := s.readAccess()
	if err != nil {
		return nil, false, err
	}
	now = maps.Clone(before)
	for _, name := range names {
		acl, there, err := s.accessOf(path.Join(s.Folder, name))
		if err != nil {
			return nil, false, err
		}
		if there {
			now[name] = acl
		}
	}
	maps.DeleteFunc(now, func(_ string, acl livedir.Access) bool { return acl == nil })
	return now, !maps.EqualFunc(before, now, slices.Equal[livedir.Access]), nil
}

// accessOf returns the ACL of a regular file, or of the plain key that a link of ours leads to.
func (s Store) accessOf(file string) (acl livedir.Access, there bool, err error) {
	isPlainKey := func(file string) bool { return strings.HasPrefix(path.Dir(file), s.runPath()+"/") }
	name := path.Base(file)
	err = s.in(path.Dir(file), func(dir *safefs.Dir) error {
		entry, err := dir.Stat(name)
		if there = entry.Kind == safefs.Plain; there {
			acl, err = livedir.AccessOf(dir, name)
		} else if target, noLink := dir.ReadLink(name); noLink == nil && isPlainKey(target) && !isPlainKey(file) {
			acl, there, err = s.accessOf(path.Join(path.Dir(target), name))
		}
		return err
	})
	return acl, there, err
}

// Admit gives the plain keys of a generation the recorded ACLs.
func (s Store) Admit(number int) error {
	return s.in(s.PlainPath(number, ""), func(dir *safefs.Dir) error {
		names, err := dir.Names()
		if err != nil {
			return err
		}
		known, err := s.readAccess()
		if err != nil {
			return err
		}
		for _, name := range names {
			if err := admit(dir, name, known[name]); err != nil {
				return err
			}
		}
		return nil
	})
}

func admit(dir *safefs.Dir, name string, acl livedir.Access) error {
	entry, err := dir.Stat(name)
	if err != nil || entry.Kind != safefs.Plain {
		return err
	}
	had, err := livedir.AccessOf(dir, name)
	if err != nil || had == nil && acl == nil {
		return err
	}
	mode := had.Without(entry.Mode) // or the mask of a removed ACL would become the group's rights
	if err := dir.Own(name, mode, entry.UID, entry.GID); err != nil {
		return err
	}
	return acl.Give(dir, name, mode)
}
