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
	waits = "new."
	kept  = "old."
	none  = "none." // nothing stood there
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
func (f *Folder) CopyBackups() { f.copyBackups = true }

// Open opens the folder at a path inside root; one that is not there is fs.ErrNotExist.
func Open(root, name string) (*Folder, error) {
	dir, err := safefs.Open(root, name)
	if err != nil {
		return nil, err
	}
	return &Folder{dir: dir}, nil
}

// wayMode is that of folders that are made: everybody may pass and list them.
const wayMode = 0o755

// Make opens the folder, and makes what is missing on the way to it.
func Make(root, name string) (*Folder, error) {
	folder, err := Open(root, name)
	if !errors.Is(err, fs.ErrNotExist) || name == "/" {
		return folder, err
	}
	above, err := Make(root, path.Dir(name))
	if err != nil {
		return nil, err
	}
	defer above.Close()
	base, waiting := path.Base(name), MadeName(name)
	if target, err := above.dir.ReadLink(base); err == nil {
		return nil, errhint.Errorf("create its target, or remove the link", "%s is a link to %s, which is missing", name, target)
	}
	if err := above.dir.RemoveIfEmpty(waiting); err != nil {
		return nil, err
	}
	if err := makeDurably(above.dir, waiting, base); err != nil {
		removeErr := above.dir.RemoveIfEmpty(waiting)
		return nil, errors.Join(explainOwners(name, err), removeErr)
	}
	return Open(root, name)
}

// makeDurably creates a directory under a temporary name, and renames it once its mode is durable.
func makeDurably(parent *safefs.Dir, temporary, name string) error {
	made, err := parent.Make(temporary, wayMode, os.Geteuid(), os.Getegid())
	if err != nil {
		return err
	}
	defer made.Close()
	if err := made.Sync(); err != nil {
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
func (f *Folder) Close() error { return f.dir.Close() }

// Self describes the folder itself.
func (f *Folder) Self() (safefs.Info, error) { return f.dir.Self() }

// Own sets mode and owner of the folder itself.
func (f *Folder) Own(mode uint32, uid, gid int) error { return f.dir.Chown(mode, uid, gid) }

// ErrOccupied means that something stands under a name that is none of a file.
var ErrOccupied = errors.New("is no regular file")

// Found reads the files of these names that stand in the folder. A link, a folder or a large
// file is ErrOccupied: what cannot be put back is not replaced.
func (f *Folder) Found(names []string, limit int64) ([]safefs.File, error) {
	var found []safefs.File
	for _, name := range names {
		file, err := f.dir.Read(name, limit)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if errors.Is(err, safefs.ErrNotPlain) || errors.Is(err, safefs.ErrTooLarge) {
			return nil, errhint.Errorf("move "+f.dir.Path()+"/"+name+" away, or give the certificate's file another name", "%w: %w", ErrOccupied, err)
		}
		if err != nil {
			return nil, err
		}
		acl, err := AccessOf(f.dir, name)
		if err != nil {
			return nil, err
		}
		file.Mode = acl.Without(file.Mode)
		found = append(found, file)
	}
	return found, nil
}

// Leads reports that a link to something below another folder stands under a name.
func (f *Folder) Leads(name, below string) bool {
	target, err := f.dir.ReadLink(name)
	return err == nil && strings.HasPrefix(path.Clean(target), below+"/")
}

// next opens the folder of what waits; only root can have made it.
func (f *Folder) next() (*safefs.Dir, error) {
	next, err := f.dir.Sub(NextName)
	if err != nil {
		return nil, err
	}
	self, err := next.Self()
	if err == nil && (self.UID != os.Geteuid() || self.Mode&0o077 != 0) {
		err = errhint.Errorf("run again; if this repeats, stop the program that changes "+f.dir.Path(), "%s was not made by omen-agent", next.Path())
	}
	if err != nil {
		return nil, errors.Join(err, next.Close())
	}
	return next, nil
}

// Clear removes what waits and what was kept: there is no way back by it any more.
func (f *Folder) Clear() error {
	there, err := f.dir.Stat(NextName)
	if err != nil || there.Kind == safefs.Absent {
		return err
	}
	if there.Kind != safefs.Folder {
		if err := f.dir.Remove(NextName); err != nil {
			return err
		}
		return f.dir.Sync()
	}
	err = f.dir.RemoveFlat(NextName)
	if errors.Is(err, unix.EISDIR) {
		next := path.Join(f.dir.Path(), NextName)
		return errhint.Errorf(termsafe.Command("rm", "-r", next), "%s holds a folder that was not made by omen-agent", next)
	}
	if err != nil {
		return err
	}
	return f.dir.Sync()
}

// Remove takes files out of the folder.
func (f *Folder) Remove(names []string) error {
	for _, name := range names {
		if err := f.dir.Remove(name); err != nil {
			return err
		}
	}
	return f.dir.Sync()
}

// Holds reports that the folder has these files, with their contents, modes and owners, and
// nothing under some other names. What else is in it does not matter.
func (f *Folder) Holds(files []File, gone []string) bool {
	return !slices.ContainsFunc(files, func(want File) bool { return f.Differs(want) != Same }) &&
		!slices.ContainsFunc(gone, func(name string) bool {
			there, err := f.dir.Stat(name)
			return err != nil || there.Kind != safefs.Absent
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
func (f *Folder) Differs(want File) Difference {
	var there File
	var err error
	if want.Link != "" {
		there.Link, err = f.dir.ReadLink(want.Name)
		there.File = want.File // a link has only its target
	} else {
		there.File, err = f.dir.ReadNamedTwice(want.Name, int64(len(want.Content))+1)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Missing
	case err != nil || there.Link != want.Link || !bytes.Equal(there.Content, want.Content):
		return Changed
	case there.UID != want.UID || there.GID != want.GID:
		return Reowned
	case there.Mode == want.Mode:
		return Same
	}
	if acl, err := AccessOf(f.dir, want.Name); err != nil || acl.Without(there.Mode) != want.Mode {
		return Reowned
	}
	return Same
}

// Mend gives a file of the folder the mode and the owner that it was laid with.
func (f *Folder) Mend(want File) error {
	return Own(f.dir, want.Name, want.Mode, want.UID, want.GID)
}

// Stage writes the new files into a staging directory, and backs up the files that they will
// replace and those named in gone. Nothing that a service reads changes, and no later step needs
// free space. After an error Stage removes the staging directory.
func (f *Folder) Stage(files []File, gone []string) error {
	if err := f.Clear(); err != nil {
		return err
	}
	if err := f.stage(files, gone); err != nil {
		clearErr := f.Clear()
		return errors.Join(err, clearErr)
	}
	return nil
}

func (f *Folder) stage(files []File, gone []string) error {
	next, err := f.dir.Make(NextName, 0o700, unix.Geteuid(), unix.Getegid())
	if err != nil {
		return explainOwners(f.dir.Path(), err)
	}
	defer next.Close()
	names := slices.Clone(gone)
	for _, file := range files {
		if err := f.writeAs(next, waits+file.Name, file); err != nil {
			return explainOwners(f.dir.Path(), err)
		}
		names = append(names, file.Name)
	}
	for _, name := range names {
		if err := f.keep(next, name); err != nil {
			return err
		}
	}
	if err := next.Sync(); err != nil {
		return err
	}
	return f.dir.Sync()
}

// writeAs writes a file into the staging directory under another name.
func (f *Folder) writeAs(next *safefs.Dir, name string, file File) error {
	if file.Link != "" {
		return next.Symlink(file.Link, name)
	}
	plain := file.File
	plain.Name = name
	if err := next.Create(plain); err != nil {
		return err
	}
	if err := f.admit(next, name, file); err != nil {
		return err
	}
	return f.label(next, name, file.Name)
}

// keep gives what stands under a name a second one: a rename over it is quick then, and the way
// back needs no space. File systems without second names get a copy.
func (f *Folder) keep(next *safefs.Dir, name string) error {
	if err := f.dir.Changeable(name); err != nil {
		return err
	}
	if f.copyBackups {
		if copied, err := f.copyBackup(next, name); copied || err != nil {
			return err
		}
	}
	err := f.dir.LinkInto(name, next, kept+name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return next.Symlink(name, none+name)
	case err == nil || !noSecondName(err):
		return err
	}
	if target, err := f.dir.ReadLink(name); err == nil {
		return next.Symlink(target, kept+name)
	}
	found, err := f.Found([]string{name}, maxCopy)
	if err != nil || len(found) == 0 {
		return err
	}
	backup := found[0]
	backup.Name = kept + name
	return next.Create(backup)
}

// copyBackup backs up a regular file as a copy with the same owner, mode, ACL and SELinux label. It
// reports false for anything else. The copy gets its name only when it is complete.
func (f *Folder) copyBackup(next *safefs.Dir, name string) (copied bool, err error) {
	found, err := f.Found([]string{name}, maxCopy)
	if errors.Is(err, ErrOccupied) {
		return false, nil
	}
	if err != nil || len(found) == 0 {
		return false, err
	}
	const partial = "copy"
	if err := f.writeAs(next, partial, File{File: found[0]}); err != nil {
		return false, err
	}
	return true, next.Rename(partial, kept+name)
}

// maxCopy bounds what is copied for want of a second name, in bytes.
const maxCopy = 16 << 20

func noSecondName(err error) bool {
	return errors.Is(err, unix.EPERM) || errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EMLINK) || errors.Is(err, unix.EXDEV)
}

// Turn has the folder hold the staged files, in their order, and none of the gone names.
func (f *Folder) Turn(files []File, gone []string) error {
	next, err := f.next()
	if err != nil {
		return err
	}
	defer next.Close()
	for _, file := range files {
		if err := next.RenameInto(waits+file.Name, f.dir, file.Name); err != nil {
			return err
		}
	}
	return f.Remove(gone)
}

// explainOwners adds a hint if the file system stores no owners or modes, as on a NAS share, a USB
// stick or Proxmox' /etc/pve. A key cannot be protected there.
func explainOwners(folder string, err error) error {
	failed, is := errors.AsType[*fs.PathError](err)
	if !is || failed.Op != "chown" && failed.Op != "chmod" || !errors.Is(err, syscall.EPERM) {
		return err
	}
	return errhint.Errorf("name a folder on a disk of this machine in [certificate.files]; a command in reload can copy the files to their place",
		"the file system of %s does not keep owners and modes of files: %w", folder, err)
}

// Back puts the very same files back that stood in the folder when others were staged, and
// removes what was new. It may be repeated. Without a stage it is fs.ErrNotExist.
func (f *Folder) Back() error {
	next, err := f.next()
	if err != nil {
		return err
	}
	defer next.Close()
	names, err := next.Names()
	for _, entry := range slices.Backward(names) { // what stood there comes first
		if name, stood := strings.CutPrefix(entry, kept); stood && err == nil {
			err = f.putBack(next, name)
		}
		if name, absent := strings.CutPrefix(entry, none); absent && err == nil {
			err = f.removeIfTurned(next, name)
		}
	}
	if err != nil {
		return err
	}
	return f.dir.Sync()
}

// removeIfTurned removes a new file if Turn has already moved it out of the staging directory.
func (f *Folder) removeIfTurned(next *safefs.Dir, name string) error {
	staged, err := next.Stat(waits + name)
	if err != nil || staged.Kind != safefs.Absent {
		return err
	}
	return f.dir.Remove(name)
}

// putBack renames a copy of the second name, so that it can be done again. The kernel does not
// rename two names of one file over one another, and need not.
func (f *Folder) putBack(next *safefs.Dir, name string) error {
	const again = "again"
	if err := next.Remove(again); err != nil {
		return err
	}
	err := next.LinkInto(kept+name, next, again)
	if err != nil && !noSecondName(err) {
		return err
	}
	if err != nil {
		return next.RenameInto(kept+name, f.dir, name)
	}
	if err := next.RenameInto(again, f.dir, name); err != nil {
		return err
	}
	return next.Remove(again)
}
