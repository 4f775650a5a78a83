// SPDX-License-Identifier: Apache-2.0

// Package livedir keeps the folder that services read their certificates from: a real
// folder with real files, each replaced by a rename inside it. Watchers, path units,
// containers that bind the folder, SELinux and AppArmor see what they know.
//
// [Folder.Stage] writes everything that needs space, and gives what stands there a
// second name; [Folder.Turn] renames, back to back; [Folder.Back] renames the very
// same files back, labels and ACLs included; [Folder.Clear] ends it. No order of
// renames is one step for a program that opens two files: the package makes the moment short,
// and the certificate comes last, for programs that watch only it.
//
// The package never touches a name that it was not given, never writes into a file in
// place, and never decides which set the folder has to hold.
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
	"funlab.casa/omen/internal/util/termsafe"
)

// NextName is the folder in which the next files wait, and the ones before are kept
// until the next are proven. Only root can read it.
const NextName = ".omen-next"

// Prefixes of the names in it. Each name that the next files have is there as kept or as
// none: of what lacks, since the folder was removed in part, nothing is changed.
const (
	stagedPrefix = "new."
	backupPrefix = "old."
	absentPrefix = "none." // nothing stood there
)

// File is one file of the folder: its content, or what it is a link to.
type File struct {
	safefs.File
	Link   string // of a key that lies elsewhere, in memory; "" for a file
	Access Access // of a file that replaces such a link
}

// Folder is the open folder. Close it after use.
type Folder struct {
	dir         *safefs.Dir
	copyBackups bool
}

// CopyBackups makes Stage copy the files that it backs up. A hard link keeps the replaced file alive,
// so a program that watches that file gets no IN_DELETE_SELF until Clear.
func (d *Folder) CopyBackups() { d.copyBackups = true }

// Open opens the folder at a path inside root; one that is not there is fs.ErrNotExist.
func Open(root, name string) (*Folder, error) {
	dir, err := safefs.Open(root, name)
	if err != nil {
		return nil, err
	}
	return &Folder{dir: dir}, nil
}

// dirMode is that of folders that are made: everybody may pass and list them.
const dirMode = 0o755

// Make opens the folder, and makes what is missing on the way to it.
func Make(root, name string) (*Folder, error) {
	dir, err := Open(root, name)
	if !errors.Is(err, fs.ErrNotExist) || name == "/" {
		return dir, err
	}
	parent, err := Make(root, path.Dir(name))
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	base, tempName := path.Base(name), MadeName(name)
	if target, err := parent.dir.ReadLink(base); err == nil {
		return nil, errhint.Errorf("create its target, or remove the link", "%s is a link to %s, which is missing", name, target)
	}
	if err := parent.dir.RemoveIfEmpty(tempName); err != nil {
		return nil, err
	}
	if err := makeDurably(parent.dir, tempName, base); err != nil {
		removeErr := parent.dir.RemoveIfEmpty(tempName)
		return nil, errors.Join(explainChownError(name, err), removeErr)
	}
	return Open(root, name)
}

// makeDurably creates a directory under a temporary name, and renames it once its mode is durable.
func makeDurably(parent *safefs.Dir, temporary, name string) error {
	created, err := parent.Make(temporary, dirMode, os.Geteuid(), os.Getegid())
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

// MadeName is the name of a new folder until it has its mode: a crash would leave it closed.
func MadeName(name string) string { return "." + path.Base(name) + ".omen-made" }

// Close gives the descriptor back.
func (d *Folder) Close() error { return d.dir.Close() }

// Self describes the folder itself.
func (d *Folder) Self() (safefs.Info, error) { return d.dir.Self() }

// Own sets mode and owner of the folder itself.
func (d *Folder) Own(mode uint32, uid, gid int) error { return d.dir.Chown(mode, uid, gid) }

// ErrOccupied means that something stands under a name that is none of a file.
var ErrOccupied = errors.New("is no regular file")

// Found reads the files of these names that stand in the folder. A link, a folder or a large
// file is ErrOccupied: what cannot be put back is not replaced.
func (d *Folder) Found(names []string, limit int64) ([]safefs.File, error) {
	var files []safefs.File
	for _, name := range names {
		file, err := d.dir.Read(name, limit)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if errors.Is(err, safefs.ErrNotPlain) || errors.Is(err, safefs.ErrTooLarge) {
			return nil, errhint.Errorf("move "+d.dir.Path()+"/"+name+" away, or give the certificate's file another name", "%w: %w", ErrOccupied, err)
		}
		if err != nil {
			return nil, err
		}
		acl, err := AccessOf(d.dir, name)
		if err != nil {
			return nil, err
		}
		file.Mode = acl.Without(file.Mode)
		files = append(files, file)
	}
	return files, nil
}

// Leads reports that a link to something below another folder stands under a name.
func (d *Folder) Leads(name, dir string) bool {
	target, err := d.dir.ReadLink(name)
	return err == nil && strings.HasPrefix(path.Clean(target), dir+"/")
}

// openStaging opens the folder of what waits; only root can have made it.
func (d *Folder) openStaging() (*safefs.Dir, error) {
	staging, err := d.dir.Sub(NextName)
	if err != nil {
		return nil, err
	}
	info, err := staging.Self()
	if err == nil && (info.UID != os.Geteuid() || info.Mode&0o077 != 0) {
		err = errhint.Errorf("run again; if this repeats, stop the program that changes "+d.dir.Path(), "%s was not made by omen-agent", staging.Path())
	}
	if err != nil {
		return nil, errors.Join(err, staging.Close())
	}
	return staging, nil
}

// Clear removes what waits and what was kept: there is no way back by it any more.
func (d *Folder) Clear() error {
	info, err := d.dir.Stat(NextName)
	if err != nil || info.Kind == safefs.Absent {
		return err
	}
	if info.Kind != safefs.Folder {
		if err := d.dir.Remove(NextName); err != nil {
			return err
		}
		return d.dir.Sync()
	}
	err = d.dir.RemoveFlat(NextName)
	if errors.Is(err, unix.EISDIR) {
		stagingPath := path.Join(d.dir.Path(), NextName)
		return errhint.Errorf(termsafe.Command("rm", "-r", stagingPath), "%s holds a folder that was not made by omen-agent", stagingPath)
	}
	if err != nil {
		return err
	}
	return d.dir.Sync()
}

// Remove takes files out of the folder.
func (d *Folder) Remove(names []string) error {
	for _, name := range names {
		if err := d.dir.Remove(name); err != nil {
			return err
		}
	}
	return d.dir.Sync()
}

// Holds reports that the folder has these files, with their contents, modes and owners, and
// nothing under some other names. What else is in it does not matter.
func (d *Folder) Holds(files []File, gone []string) bool {
	return !slices.ContainsFunc(files, func(want File) bool { return d.Differs(want) != Same }) &&
		!slices.ContainsFunc(gone, func(name string) bool {
			info, err := d.dir.Stat(name)
			return err != nil || info.Kind != safefs.Absent
		})
}

// Difference is how a file of the folder is not as it was laid.
type Difference int

// What can differ.
const (
	Same    Difference = iota
	Missing            // nothing stands there
	Changed            // something else stands there
	Reowned            // mode or owner changed
)

// Differs compares one file of the folder with what was written.
func (d *Folder) Differs(want File) Difference {
	var got File
	var err error
	if want.Link != "" {
		got.Link, err = d.dir.ReadLink(want.Name)
		got.File = want.File // a link has only its target
	} else {
		got.File, err = d.dir.ReadNamedTwice(want.Name, int64(len(want.Content))+1)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Missing
	case err != nil || got.Link != want.Link || !bytes.Equal(got.Content, want.Content):
		return Changed
	case got.UID != want.UID || got.GID != want.GID:
		return Reowned
	case got.Mode == want.Mode:
		return Same
	}
	if acl, err := AccessOf(d.dir, want.Name); err != nil || acl.Without(got.Mode) != want.Mode {
		return Reowned
	}
	return Same
}

// Mend gives a file of the folder the mode and the owner that it was laid with.
func (d *Folder) Mend(want File) error {
	return Own(d.dir, want.Name, want.Mode, want.UID, want.GID)
}

// Stage writes the new files into a staging directory, and backs up the files that they will
// replace and those named in gone. Nothing that a service reads changes, and no later step needs
// free space. After an error Stage removes the staging directory.
func (d *Folder) Stage(files []File, gone []string) error {
	if err := d.Clear(); err != nil {
		return err
	}
	if err := d.stage(files, gone); err != nil {
		clearErr := d.Clear()
		return errors.Join(err, clearErr)
	}
	return nil
}

func (d *Folder) stage(files []File, gone []string) error {
	staging, err := d.dir.Make(NextName, 0o700, unix.Geteuid(), unix.Getegid())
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
func (d *Folder) writeAs(staging *safefs.Dir, name string, file File) error {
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

// backup gives what stands under a name a second one: a rename over it is quick then, and the way
// back needs no space. File systems without second names get a copy.
func (d *Folder) backup(staging *safefs.Dir, name string) error {
	if err := d.dir.Changeable(name); err != nil {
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
	existing, err := d.Found([]string{name}, maxBackupCopySize)
	if err != nil || len(existing) == 0 {
		return err
	}
	backup := existing[0]
	backup.Name = backupPrefix + name
	return staging.Create(backup)
}

// copyBackup backs up a regular file as a copy with the same owner, mode, ACL and SELinux label. It
// reports false for anything else. The copy gets its name only when it is complete.
func (d *Folder) copyBackup(staging *safefs.Dir, name string) (copied bool, err error) {
	existing, err := d.Found([]string{name}, maxBackupCopySize)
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

// maxBackupCopySize bounds what is copied for want of a second name, in bytes.
const maxBackupCopySize = 16 << 20

func isHardLinkUnsupported(err error) bool {
	return errors.Is(err, unix.EPERM) || errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EMLINK) || errors.Is(err, unix.EXDEV)
}

// Turn has the folder hold the staged files, in their order, and none of the gone names.
func (d *Folder) Turn(files []File, gone []string) error {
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

// explainChownError adds a hint if the file system stores no owners or modes, as on a NAS share, a USB
// stick or Proxmox' /etc/pve. A key cannot be protected there.
func explainChownError(dir string, err error) error {
	pathErr, is := errors.AsType[*fs.PathError](err)
	if !is || pathErr.Op != "chown" && pathErr.Op != "chmod" || !errors.Is(err, syscall.EPERM) {
		return err
	}
	return errhint.Errorf("name a folder on a disk of this machine in [certificate.files]; a command in reload can copy the files to their place",
		"the file system of %s does not keep owners and modes of files: %w", dir, err)
}

// Back puts the very same files back that stood in the folder when others were staged, and
// removes what was new. It may be repeated. Without a stage it is fs.ErrNotExist.
func (d *Folder) Back() error {
	staging, err := d.openStaging()
	if err != nil {
		return err
	}
	defer staging.Close()
	names, err := staging.Names()
	for _, entry := range slices.Backward(names) { // what stood there comes first
		if name, isBackup := strings.CutPrefix(entry, backupPrefix); isBackup && err == nil {
			err = d.restoreBackup(staging, name)
		}
		if name, wasAbsent := strings.CutPrefix(entry, absentPrefix); wasAbsent && err == nil {
			err = d.removeIfSwitched(staging, name)
		}
	}
	if err != nil {
		return err
	}
	return d.dir.Sync()
}

// removeIfSwitched removes a new file if Turn has already moved it out of the staging directory.
func (d *Folder) removeIfSwitched(staging *safefs.Dir, name string) error {
	staged, err := staging.Stat(stagedPrefix + name)
	if err != nil || staged.Kind != safefs.Absent {
		return err
	}
	return d.dir.Remove(name)
}

// restoreBackup renames a copy of the second name, so that it can be done again. The kernel does not
// rename two names of one file over one another, and need not.
func (d *Folder) restoreBackup(staging *safefs.Dir, name string) error {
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
