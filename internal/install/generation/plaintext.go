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

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/install/livedir"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// RunDir is the tmpfs directory that holds the plaintext of sealed keys until the next boot.
const RunDir = "/run/omen-agent"

// ErrNotMemory means that [RunDir] is not on an in-memory file system, so plaintext keys would be
// written to disk.
var ErrNotMemory = errors.New("not an in-memory file system")

// openTmpfs opens the parent of RunDir, and verifies that it is on an in-memory file system.
func openTmpfs(root string) (*safefs.Dir, error) {
	dir, err := safefs.Open(root, path.Dir(RunDir))
	if err != nil {
		return nil, err
	}
	isTmpfs, err := dir.InMemory()
	if err == nil && !isTmpfs {
		err = errhint.Errorf(`mount a tmpfs there, or set key = "file" to store keys on disk`, "%s is %w", dir.Path(), ErrNotMemory)
	}
	if err != nil {
		dir.Close()
		return nil, err
	}
	return dir, nil
}

// CheckTmpfs returns an error if the host has no tmpfs for the plaintext of sealed keys.
func CheckTmpfs(root string) error {
	dir, err := openTmpfs(root)
	if err != nil {
		return err
	}
	return dir.Close()
}

// OpenRunDir opens the tmpfs directory for a certificate set's plaintext keys, and creates it if
// necessary.
func OpenRunDir(root, set string) (*safefs.Dir, error) {
	tmpfs, err := openTmpfs(root)
	if err != nil {
		return nil, err
	}
	defer tmpfs.Close()
	runDir, err := openOwnedDir(tmpfs, path.Base(RunDir))
	if err != nil {
		return nil, err
	}
	defer runDir.Close()
	return openOwnedDir(runDir, set)
}

// withRunDir calls fn with the tmpfs directory for a generation's plaintext keys, which it creates
// if necessary.
func (s Store) withRunDir(number int, fn func(*safefs.Dir) error) error {
	keyDir, err := OpenRunDir(s.root, s.set)
	if err != nil {
		return err
	}
	defer keyDir.Close()
	if err := s.labelRunDirs(keyDir); err != nil {
		return err
	}
	runDir, err := openOwnedDir(keyDir, NameOf(number))
	if err != nil {
		return err
	}
	defer runDir.Close()
	return fn(runDir)
}

// labelRunDirs sets the SELinux labels of the tmpfs directories for plaintext keys. keyDir gets the
// label of the live directory. RunDir gets the label of its parent, because a script may have
// created RunDir with a label that services cannot traverse.
func (s Store) labelRunDirs(keyDir *safefs.Dir) error {
	if s.Folder == "" {
		return nil
	}
	if err := s.copyLabel(s.Folder, keyDir); err != nil {
		return err
	}
	return s.withDirIfExists(RunDir, func(runDir *safefs.Dir) error { return s.copyLabel(path.Dir(RunDir), runDir) })
}

func (s Store) copyLabel(sourcePath string, dir *safefs.Dir) error {
	source, err := livedir.Open(s.root, sourcePath)
	if err != nil {
		return safefs.IgnoreNotExist(err)
	}
	defer source.Close()
	return source.CopyLabelTo(dir)
}

// withDirIfExists opens a directory on the host and calls fn with it. It does nothing if the
// directory does not exist.
func (s Store) withDirIfExists(dirPath string, fn func(*safefs.Dir) error) error {
	dir, err := safefs.Open(s.root, dirPath)
	if err != nil {
		return safefs.IgnoreNotExist(err)
	}
	defer dir.Close()
	return fn(dir)
}

func (s Store) runPath() string { return path.Join(RunDir, s.set) }

// PlainPath returns the tmpfs path of a plaintext key, or of a derived file that contains the key.
// The generation's symlink for that file points to this path.
func (s Store) PlainPath(number int, name string) string {
	return path.Join(RunDir, s.set, NameOf(number), name)
}

// writePlaintextKey atomically writes a key to the tmpfs, with the ACL that was saved for it.
func (s Store) writePlaintextKey(number int, key safefs.File) error {
	recorded, err := s.readACLs()
	if err != nil {
		return err
	}
	name := key.Name
	key.Name += ".new"
	return s.withRunDir(number, func(runDir *safefs.Dir) error {
		if err := runDir.Remove(key.Name); err != nil {
			return err
		}
		err := runDir.Create(key)
		acl := recorded[name]
		if err == nil && acl != nil {
			err = acl.Apply(runDir, key.Name, key.Mode)
		}
		if err == nil {
			err = runDir.Rename(key.Name, name)
		}
		if err != nil {
			removeErr := runDir.Remove(key.Name)
			return errors.Join(err, removeErr)
		}
		return nil
	})
}

// readPlaintextKey reads a key from the tmpfs. If the key is missing or unusable, it returns a file
// without content.
func (s Store) readPlaintextKey(number int, name string) (key safefs.File, err error) {
	err = s.withDirIfExists(s.PlainPath(number, ""), func(runDir *safefs.Dir) error {
		key, err = runDir.Read(name, keypair.MaxFile)
		if isUnusableFile(err) {
			return nil
		}
		return safefs.IgnoreNotExist(err)
	})
	key.Name = name
	return key, err
}

// removePlaintextKeys removes a generation's plaintext keys from the tmpfs.
func (s Store) removePlaintextKeys(number int) error {
	return s.withDirIfExists(s.runPath(), func(dir *safefs.Dir) error { return dir.RemoveFlatDir(NameOf(number)) })
}

// prunePlaintextKeys removes the plaintext keys of all generations that are not in keep, including
// generations that no longer exist on disk.
func (s Store) prunePlaintextKeys(keep []int) error {
	return s.withDirIfExists(s.runPath(), func(dir *safefs.Dir) error { return acceptedPrefix.prune(dir, keep...) })
}

// RemoveRunDir removes the certificate set's plaintext keys from the tmpfs, and their directories
// if those are then empty.
func (s Store) RemoveRunDir() error {
	remove := func(name string) error {
		return s.withDirIfExists(path.Dir(name), func(parent *safefs.Dir) error { return parent.RemoveDirIfEmpty(path.Base(name)) })
	}
	if err := s.prunePlaintextKeys(nil); err != nil {
		return err
	}
	if err := remove(s.runPath()); err != nil {
		return err
	}
	return remove(RunDir)
}

// Unseal unseals each sealed key whose plaintext files are missing or no longer match the
// certificate. It returns the names of the certificates whose keys it unsealed.
func (s Store) Unseal(ctx context.Context, number int, files []safefs.File, open fileset.Opener) ([]string, error) {
	var unsealed []string
	var errs []error
	for _, sealed := range files {
		name, isSealed := strings.CutSuffix(sealed.Name, fileset.SealedSuffix)
		if !isSealed || (fileset.KeyMatches(files, name) && fileset.DerivedKeyFilesMatch(s.root, files, name)) {
			continue
		}
		if err := s.UnsealOne(ctx, number, files, sealed, open); err != nil {
			errs = append(errs, fmt.Errorf("certificate %s: %w", name, err))
			continue
		}
		unsealed = append(unsealed, name)
	}
	return unsealed, errors.Join(errs...)
}

// UnsealOne unseals a single key and writes it to the tmpfs, together with the derived files that
// contain the key.
func (s Store) UnsealOne(ctx context.Context, number int, files []safefs.File, sealed safefs.File, open fileset.Opener) error {
	key, err := fileset.Unseal(ctx, files, sealed, open)
	if err != nil {
		return err
	}
	name := strings.TrimSuffix(sealed.Name, fileset.SealedSuffix)
	keyFile := safefs.File{Name: name + ".key", Mode: fileset.ModeOfKey(files, name), UID: sealed.UID, GID: sealed.GID, Content: key}
	derived, err := fileset.DeriveKeyFiles(s.root, files, keyFile)
	for _, file := range append([]safefs.File{keyFile}, derived...) {
		if err := s.writePlaintextKey(number, file); err != nil {
			return err
		}
	}
	return err
}

// AccessName is the name of the state file that records the ACLs of a certificate set's files. It
// is stored next to the generations. The record is needed for sealed keys, whose plaintext files
// and ACLs are lost at each boot.
const AccessName = "access"

const aclRecordVersion = 1

type aclRecord struct {
	Version int                    `json:"version"`
	Files   map[string]livedir.ACL `json:"files"` // keyed by file name
}

// Check returns an error if the record has an unknown version or values that omen-agent never
// writes.
func (a *aclRecord) Check() error {
	if a.Version != aclRecordVersion || len(a.Files) > record.MaxFiles {
		return errors.New("the record of ACLs has an unsupported version or is too long")
	}
	for name, acl := range a.Files {
		if err := acl.Check(); err != nil || !record.IsFileName(name) {
			return fmt.Errorf("record has an invalid ACL for %q", name)
		}
	}
	return nil
}

// SavedACLs returns the saved ACLs, keyed by file name. The map is empty if the record cannot be
// read.
func (s Store) SavedACLs() map[string]livedir.ACL {
	files, _ := s.readACLs() //nolint:errcheck // methods that change ACLs or the record call readACLs
	return files
}

// readACLs returns the saved ACLs, keyed by file name. It treats a missing or corrupt record as
// empty.
func (s Store) readACLs() (map[string]livedir.ACL, error) {
	a := &aclRecord{}
	err := record.Read(s.Dir, AccessName, a)
	switch {
	case safefs.Unreadable(err):
		return map[string]livedir.ACL{}, err
	case err == nil && a.Files != nil:
		return a.Files, nil
	}
	return map[string]livedir.ACL{}, nil
}

// SaveACLs records the ACLs that the named files have in the live directory.
func (s Store) SaveACLs(names []string) error {
	acls, changed, err := s.currentACLs(names)
	switch {
	case err != nil || !changed:
		return err
	case len(acls) == 0:
		return record.Remove(s.Dir, AccessName)
	}
	return record.Write(s.Dir, AccessName, &aclRecord{Version: aclRecordVersion, Files: acls})
}

// ACLsSaved reports whether the saved ACLs match those of the named files in the live directory.
func (s Store) ACLsSaved(names []string) (bool, error) {
	_, changed, err := s.currentACLs(names)
	return !changed, err
}

// currentACLs returns the saved ACLs updated from the live directory, and whether any of them
// changed. A missing file keeps its saved ACL.
func (s Store) currentACLs(names []string) (current map[string]livedir.ACL, changed bool, err error) {
	saved, err := s.readACLs()
	if err != nil {
		return nil, false, err
	}
	current = maps.Clone(saved)
	for _, name := range names {
		acl, exists, err := s.fileACL(path.Join(s.Folder, name))
		if err != nil {
			return nil, false, err
		}
		if exists {
			current[name] = acl
		}
	}
	maps.DeleteFunc(current, func(_ string, acl livedir.ACL) bool { return acl == nil })
	return current, !maps.EqualFunc(saved, current, slices.Equal[livedir.ACL]), nil
}

// fileACL returns the ACL of a regular file. For a symlink to one of the certificate set's
// plaintext keys, it returns the ACL of that key.
func (s Store) fileACL(file string) (acl livedir.ACL, exists bool, err error) {
	isPlainKey := func(file string) bool { return strings.HasPrefix(path.Dir(file), s.runPath()+"/") }
	name := path.Base(file)
	err = s.withDirIfExists(path.Dir(file), func(dir *safefs.Dir) error {
		entry, err := dir.Stat(name)
		exists = entry.Kind == safefs.RegularFile
		if exists {
			acl, err = livedir.ReadACL(dir, name)
			return err
		}
		target, linkErr := dir.ReadLink(name)
		if linkErr == nil && isPlainKey(target) && !isPlainKey(file) {
			acl, exists, err = s.fileACL(path.Join(path.Dir(target), name))
		}
		return err
	})
	return acl, exists, err
}

// ApplyACLs sets the saved ACLs on the plaintext keys of a generation.
func (s Store) ApplyACLs(number int) error {
	return s.withDirIfExists(s.PlainPath(number, ""), func(dir *safefs.Dir) error {
		names, err := dir.Names()
		if err != nil {
			return err
		}
		saved, err := s.readACLs()
		if err != nil {
			return err
		}
		for _, name := range names {
			if err := applyACL(dir, name, saved[name]); err != nil {
				return err
			}
		}
		return nil
	})
}

func applyACL(dir *safefs.Dir, name string, acl livedir.ACL) error {
	entry, err := dir.Stat(name)
	if err != nil || entry.Kind != safefs.RegularFile {
		return err
	}
	oldACL, err := livedir.ReadACL(dir, name)
	if err != nil || (oldACL == nil && acl == nil) {
		return err
	}
	// Remove the old ACL's mask from the mode. Otherwise the mask would become the group's
	// permissions once the ACL is gone.
	mode := oldACL.BaseMode(entry.Mode)
	if err := dir.ChownFile(name, mode, entry.UID, entry.GID); err != nil {
		return err
	}
	return acl.Apply(dir, name, mode)
}
