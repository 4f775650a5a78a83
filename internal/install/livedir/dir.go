// SPDX-License-Identifier: Apache-2.0

// Package livedir manages the live directory, from which services read their certificates. It is a
// regular directory with regular files, each of which is replaced by a rename, so that file
// watchers, path units, bind mounts, SELinux and AppArmor all keep working.
//
// An update has these steps:
//
//  1. [Dir.Stage] writes everything that needs disk space, and backs up the existing files as hard
//     links.
//  2. [Dir.Switch] renames the new files into place, back to back.
//  3. If necessary, [Dir.Rollback] renames the backups into place again, with their labels and
//     ACLs.
//  4. [Dir.Clear] removes the backups.
//
// No order of renames is atomic for a program that opens two files. The package keeps that window
// short, and the certificate is renamed last for programs that watch only that file.
//
// The package never touches a file that the caller did not name, and never overwrites a file's
// content. The caller decides which set to install.
package livedir

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// StagingName is the subdirectory that holds the staged files, and the backups of the previous
// files until the new files are verified. Only root can read it.
const StagingName = ".omen-next"

// Prefixes of the file names in the staging directory.
//
// For every affected file, Stage creates either a backup or a marker that the file did not exist.
// An interrupted Clear may have removed that entry, in which case Rollback leaves the file
// unchanged.
const (
	stagedPrefix = "new."
	backupPrefix = "old."
	absentPrefix = "none." // marker for a file that did not exist before
)

// File is an entry of the live directory, either a regular file or a symlink.
type File struct {
	safefs.File
	Link   string // symlink target, for a key on the tmpfs; "" for a regular file
	Access ACL    // ACL to apply if the file replaces a symlink
}

// Dir is an open live directory. The caller must close it.
type Dir struct {
	dir         *safefs.Dir
	copyBackups bool
}

// CopyBackups makes Stage back up files by copying instead of hard-linking them. A hard link keeps
// the replaced file alive, so a program that watches the file would get no IN_DELETE_SELF until
// Clear.
func (d *Dir) CopyBackups() { d.copyBackups = true }

// Open opens the live directory at a path below root. If the directory does not exist, the error
// wraps [fs.ErrNotExist].
func Open(root, name string) (*Dir, error) {
	dir, err := safefs.Open(root, name)
	if err != nil {
		return nil, err
	}
	return &Dir{dir: dir}, nil
}

// OpenIn is like [Open] for an entry of parent, which another user may own. It follows no symlink.
func OpenIn(parent *safefs.Dir, name string) (*Dir, error) {
	dir, err := parent.OpenSubdir(name)
	if err != nil {
		return nil, err
	}
	return &Dir{dir: dir}, nil
}

// dirMode is the mode of new directories. All users may traverse and list them.
const dirMode = 0o755

// Make opens the live directory, and first creates it and any missing parents.
func Make(root, name string) (*Dir, error) {
	dir, err := Open(root, name)
	if !errors.Is(err, fs.ErrNotExist) || name == "/" {
		return dir, err
	}
	parent, err := Make(root, path.Dir(name))
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	base := path.Base(name)
	tempName := TempName(name)
	if target, err := parent.dir.ReadLink(base); err == nil {
		return nil, errhint.Errorf("create its target, or remove the symlink", "%s is a symlink to %s, which is missing", name, target)
	}
	if err := parent.dir.RemoveDirIfEmpty(tempName); err != nil {
		return nil, err
	}
	if err := makeDurably(parent.dir, tempName, base); err != nil {
		removeErr := parent.dir.RemoveDirIfEmpty(tempName)
		return nil, errors.Join(explainChownError(name, err), removeErr)
	}
	return Open(root, name)
}

// makeDurably creates a directory under a temporary name, and renames it once its mode is durable.
func makeDurably(parent *safefs.Dir, temporary, name string) error {
	created, err := parent.Mkdir(temporary, dirMode, os.Geteuid(), os.Getegid())
	if err != nil {
		return err
	}
	defer created.Close()
	if err := created.Sync(); err != nil {
		return err
	}
	if err := parent.Rename(temporary, name); err != nil {
		return err
	}
	return parent.Sync()
}

// TempName returns the name under which Make creates a directory. The directory is renamed only
// after its mode is set, because a crash could otherwise leave it inaccessible to services.
func TempName(name string) string { return "." + path.Base(name) + ".omen-made" }

// Close closes the directory handle.
func (d *Dir) Close() error { return d.dir.Close() }

// Stat returns the mode and owner of the directory itself.
func (d *Dir) Stat() (safefs.Info, error) { return d.dir.StatSelf() }

// SetOwnership sets the mode and owner of the directory itself.
func (d *Dir) SetOwnership(mode uint32, uid, gid int) error { return d.dir.Chown(mode, uid, gid) }

// ErrOccupied means that a file name is taken by something that cannot be backed up, such as a
// symlink, a directory or an oversized file.
var ErrOccupied = errors.New("not a regular file")

// OccupiedHint suggests another name first, because a service may need the existing file to start.
const OccupiedHint = "choose another directory or file name for the certificate, and point the service at the new files afterwards. " +
	"Move the existing file away only if no service uses it"

// ReadExisting reads the named files, and skips missing ones. It returns [ErrOccupied] for a
// symlink, a directory, a hard-linked file or a file larger than limit. Such an entry could not be
// restored, so it must not be replaced.
func (d *Dir) ReadExisting(names []string, limit int64) ([]safefs.File, error) {
	var files []safefs.File
	for _, name := range names {
		file, err := d.dir.Read(name, limit)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if errors.Is(err, safefs.ErrUnsafeFile) || errors.Is(err, safefs.ErrTooLarge) {
			return nil, errhint.Errorf(OccupiedHint, "%w: %w", ErrOccupied, err)
		}
		if err != nil {
			return nil, err
		}
		acl, err := ReadACL(d.dir, name)
		if err != nil {
			return nil, err
		}
		file.Mode = acl.BaseMode(file.Mode)
		files = append(files, file)
	}
	return files, nil
}

// Names returns the names of all entries, except for the staging directory.
func (d *Dir) Names() ([]string, error) {
	names, err := d.dir.Names()
	return slices.DeleteFunc(names, func(name string) bool { return name == StagingName }), err
}

// ReadEntry reads a regular file, or the target of a symlink. The file may have a backup.
func (d *Dir) ReadEntry(name string, limit int64) (File, error) {
	file, err := d.dir.ReadHardLinked(name, limit)
	if !errors.Is(err, safefs.ErrUnsafeFile) {
		return File{File: file}, err
	}
	target, linkErr := d.dir.ReadLink(name)
	if errors.Is(linkErr, unix.EINVAL) {
		return File{}, err
	}
	return File{Name: name, Link: target}, linkErr
}

// MoveInto moves an entry to another directory of the same file system.
func (d *Dir) MoveInto(name string, other *Dir) error {
	if err := d.dir.RenameInto(name, other.dir, name); err != nil {
		return err
	}
	return other.dir.Sync()
}

// LinksInto reports whether the named entry is a symlink to a path below dir.
func (d *Dir) LinksInto(name, dir string) bool {
	target, err := d.dir.ReadLink(name)
	return err == nil && strings.HasPrefix(path.Clean(target), dir+"/")
}

// openStaging opens the staging directory. It verifies that the current user owns the directory and
// that other users have no access.
func (d *Dir) openStaging() (*safefs.Dir, error) {
	staging, err := d.dir.OpenSubdir(StagingName)
	if err != nil {
		return nil, err
	}
	info, err := staging.StatSelf()
	if err == nil && (info.UID != os.Geteuid() || info.Mode&0o077 != 0) {
		err = errhint.Errorf("run the command again. If the error repeats, stop the program that changes "+d.dir.Path(), "%s was not created by omen-agent", staging.Path())
	}
	if err != nil {
		return nil, errors.Join(err, staging.Close())
	}
	return staging, nil
}

// Clear removes the staging directory, including the backups. Rollback is not possible afterwards.
func (d *Dir) Clear() error {
	info, err := d.dir.Stat(StagingName)
	if err != nil || info.Kind == safefs.Absent {
		return err
	}
	if info.Kind != safefs.Directory {
		if err := d.dir.Remove(StagingName); err != nil {
			return err
		}
		return d.dir.Sync()
	}
	err = d.dir.RemoveFlatDir(StagingName)
	if errors.Is(err, unix.EISDIR) {
		stagingPath := path.Join(d.dir.Path(), StagingName)
		return errhint.Errorf("omen-agent needs that path for itself, and does not delete what others have put there", "%s contains a directory that was not created by omen-agent", stagingPath)
	}
	if err != nil {
		return err
	}
	return d.dir.Sync()
}

// Remove durably removes the named files from the directory.
func (d *Dir) Remove(names []string) error {
	for _, name := range names {
		if err := d.dir.Remove(name); err != nil {
			return err
		}
	}
	return d.dir.Sync()
}

// Matches reports whether the directory contains files with the expected content, mode and owner,
// and contains none of the names in gone. It ignores all other entries.
func (d *Dir) Matches(files []File, gone []string) bool {
	return !slices.ContainsFunc(files, func(want File) bool { return d.Compare(want) != Same }) &&
		!slices.ContainsFunc(gone, func(name string) bool {
			info, err := d.dir.Stat(name)
			return err != nil || info.Kind != safefs.Absent
		})
}

// Difference describes how a live file differs from the file that was installed.
type Difference int

// The results of [Dir.Compare].
const (
	Same             Difference = iota
	Missing                     // the file does not exist
	Changed                     // the content, type or symlink target differs
	OwnershipChanged            // the mode or owner differs
)

// Compare compares a live file with the file that was installed.
func (d *Dir) Compare(want File) Difference {
	var got File
	var err error
	if want.Link != "" {
		got.Link, err = d.dir.ReadLink(want.Name)
		got.File = want.File // for a symlink, compare only the target
	} else {
		got.File, err = d.dir.ReadHardLinked(want.Name, int64(len(want.Content))+1)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Missing
	case err != nil || got.Link != want.Link || !bytes.Equal(got.Content, want.Content):
		return Changed
	case got.UID != want.UID || got.GID != want.GID:
		return OwnershipChanged
	case got.Mode == want.Mode:
		return Same
	}
	if acl, err := ReadACL(d.dir, want.Name); err != nil || acl.BaseMode(got.Mode) != want.Mode {
		return OwnershipChanged
	}
	return Same
}

// FixOwnership restores the mode and owner with which a file was installed.
func (d *Dir) FixOwnership(want File) error {
	return SetOwnership(d.dir, want.Name, want.Mode, want.UID, want.GID)
}

// Stage writes the new files to a staging directory. It also backs up the live files that will be
// replaced, and those listed in gone. It changes nothing that a service reads, and the later steps
// need no free disk space. On error, Stage removes the staging directory.
func (d *Dir) Stage(files []File, gone []string) error {
	if err := d.Clear(); err != nil {
		return err
	}
	if err := d.stage(files, gone); err != nil {
		clearErr := d.Clear()
		return errors.Join(err, clearErr)
	}
	return nil
}

func (d *Dir) stage(files []File, gone []string) error {
	staging, err := d.dir.Mkdir(StagingName, 0o700, unix.Geteuid(), unix.Getegid())
	if err != nil {
		return explainChownError(d.dir.Path(), err)
	}
	defer staging.Close()
	names := slices.Clone(gone)
	for _, file := range files {
		if err := d.writeAs(staging, stagedPrefix+file.Name, file); err != nil {
			return explainChownError(d.dir.Path(), err)
		}
		names = append(names, file.Name)
	}
	for _, name := range names {
		if err := d.backup(staging, name); err != nil {
			return err
		}
	}
	if err := staging.Sync(); err != nil {
		return err
	}
	return d.dir.Sync()
}

// writeAs writes a file into the staging directory under another name.
func (d *Dir) writeAs(staging *safefs.Dir, name string, file File) error {
	if file.Link != "" {
		return staging.Symlink(file.Link, name)
	}
	regular := file.File
	regular.Name = name
	if err := staging.Create(regular); err != nil {
		return err
	}
	if err := d.inheritACL(staging, name, file); err != nil {
		return err
	}
	return d.copyLabel(staging, name, file.Name)
}

// backup hard-links the existing file into the staging directory, so that renaming over it is fast
// and a rollback needs no free space. It copies the file if the file system does not support hard
// links, and leaves an absence marker if the file does not exist.
func (d *Dir) backup(staging *safefs.Dir, name string) error {
	if err := d.dir.CheckMutable(name); err != nil {
		return err
	}
	if d.copyBackups {
		if copied, err := d.copyBackup(staging, name); copied || err != nil {
			return err
		}
	}
	err := d.dir.LinkInto(name, staging, backupPrefix+name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return staging.Symlink(name, absentPrefix+name)
	case err == nil || !isHardLinkUnsupported(err):
		return err
	}
	if target, err := d.dir.ReadLink(name); err == nil {
		return staging.Symlink(target, backupPrefix+name)
	}
	existing, err := d.ReadExisting([]string{name}, maxBackupCopySize)
	if err != nil || len(existing) == 0 {
		return err
	}
	backup := existing[0]
	backup.Name = backupPrefix + name
	return staging.Create(backup)
}

// copyBackup backs up a regular file as a copy with the same owner, mode, ACL and SELinux label. It
// returns false for any other entry. The copy gets its final name only when it is complete.
func (d *Dir) copyBackup(staging *safefs.Dir, name string) (copied bool, err error) {
	existing, err := d.ReadExisting([]string{name}, maxBackupCopySize)
	if errors.Is(err, ErrOccupied) {
		return false, nil
	}
	if err != nil || len(existing) == 0 {
		return false, err
	}
	const tempName = "copy"
	if err := d.writeAs(staging, tempName, File{File: existing[0]}); err != nil {
		return false, err
	}
	return true, staging.Rename(tempName, backupPrefix+name)
}

// maxBackupCopySize is the size limit for a backup that is a copy instead of a hard link, in bytes.
const maxBackupCopySize = 16 << 20

func isHardLinkUnsupported(err error) bool {
	return errors.Is(err, unix.EPERM) || errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EMLINK) || errors.Is(err, unix.EXDEV)
}

// Switch renames the staged files into the live directory, in the given order, and then removes the
// files named in gone.
func (d *Dir) Switch(files []File, gone []string) error {
	staging, err := d.openStaging()
	if err != nil {
		return err
	}
	defer staging.Close()
	for _, file := range files {
		if err := staging.RenameInto(stagedPrefix+file.Name, d.dir, file.Name); err != nil {
			return err
		}
	}
	return d.Remove(gone)
}

// explainChownError adds a hint if the file system does not store owners or modes, as on a NAS
// share, a USB stick or Proxmox's /etc/pve. A key cannot be protected on such a file system.
func explainChownError(dir string, err error) error {
	pathErr, ok := errors.AsType[*fs.PathError](err)
	if !ok || (pathErr.Op != "chown" && pathErr.Op != "chmod") || !errors.Is(err, syscall.EPERM) {
		return err
	}
	return errhint.Errorf("set folder in [certificate.files] to a directory on a local disk. A reload command can then copy the files to their destination",
		"the file system of %s does not store file owners and modes: %w", dir, err)
}

// Rollback restores the files that Stage backed up, and removes the files that did not exist
// before. It is idempotent. If nothing is staged, the error wraps [fs.ErrNotExist].
func (d *Dir) Rollback() error {
	staging, err := d.openStaging()
	if err != nil {
		return err
	}
	defer staging.Close()
	names, err := staging.Names()
	if err != nil {
		return err
	}
	// Iterate in reverse sort order, so that backups ("old.") are restored before newly added files
	// ("none.") are removed.
	for _, entry := range slices.Backward(names) {
		if name, ok := strings.CutPrefix(entry, backupPrefix); ok {
			err = d.restoreBackup(staging, name)
		} else if name, ok := strings.CutPrefix(entry, absentPrefix); ok {
			err = d.removeIfSwitched(staging, name)
		}
		if err != nil {
			return err
		}
	}
	return d.dir.Sync()
}

// removeIfSwitched removes a new file if Switch has already moved it out of the staging directory.
func (d *Dir) removeIfSwitched(staging *safefs.Dir, name string) error {
	staged, err := staging.Stat(stagedPrefix + name)
	if err != nil || staged.Kind != safefs.Absent {
		return err
	}
	return d.dir.Remove(name)
}

// restoreBackup restores a live file from its backup. It renames a temporary hard link instead of
// the backup itself, so that the rollback can be repeated.
//
// If the live file was never replaced, both names refer to the same inode and rename(2) does
// nothing. The temporary link therefore has to be removed afterwards.
func (d *Dir) restoreBackup(staging *safefs.Dir, name string) error {
	const tempName = "again"
	if err := staging.Remove(tempName); err != nil {
		return err
	}
	err := staging.LinkInto(backupPrefix+name, staging, tempName)
	if err != nil && !isHardLinkUnsupported(err) {
		return err
	}
	if err != nil {
		return staging.RenameInto(backupPrefix+name, d.dir, name)
	}
	if err := staging.RenameInto(tempName, d.dir, name); err != nil {
		return err
	}
	return staging.Remove(tempName)
}

// SwitchedNames returns the names that [Dir.Rollback] would overwrite or remove. If nothing is staged,
// the error wraps [fs.ErrNotExist].
func (d *Dir) SwitchedNames() (names []string, err error) {
	staging, err := d.openStaging()
	if err != nil {
		return nil, err
	}
	defer staging.Close()
	entries, err := staging.Names()
	for _, entry := range entries {
		if name, ok := strings.CutPrefix(entry, backupPrefix); ok {
			names = append(names, name)
		}
		if name, ok := strings.CutPrefix(entry, absentPrefix); ok && !slices.Contains(entries, stagedPrefix+name) {
			names = append(names, name)
		}
	}
	return names, err
}
