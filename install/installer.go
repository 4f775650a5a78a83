// SPDX-License-Identifier: Apache-2.0

package install

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/gofrs/flock"

	"funlab.casa/omen/install/generation"
	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// Installer installs sets of certificates. The zero value works on the running
// system; it may be used again and again, but not concurrently.
type Installer struct {
	Root     string        // "" for "/"; every path but a start command is inside it
	StateDir string        // "" for DefaultStateDir
	Set      Set           // zero for KeylimeSet
	Trust    Trust         // CAs beside those of the certificates
	Open     Opener        // unseals keys that are carried over or rolled back to; nil: none can be
	Sign     SignFunc      // signs with keys in the TPM when services are probed; nil: such a probe fails
	Log      *slog.Logger  // nil for none
	Outage   time.Duration // how long one service may take to be back; 0: as long as its own limits allow

	Attestation      keylime.Attestation // addresses and mode for Keylime's components; zero: they keep their own
	StartAttestation bool                // start the services that Attestation covers, even if they were stopped

	held *Lock // see Under; nil: each installation takes the lock
}

// DefaultStateDir is where the agent keeps what it writes.
const DefaultStateDir = "/var/lib/omen-agent"

// site is an Installer with its defaults filled in.
type site Installer

func (i *Installer) site() site {
	s := site(*i)
	s.Root, s.StateDir = filepath.Clean(cmp.Or(i.Root, "/")), filepath.Clean(cmp.Or(i.StateDir, DefaultStateDir))
	s.Set, s.Log = cmp.Or(i.Set, KeylimeSet), cmp.Or(i.Log, slog.New(slog.DiscardHandler))
	return s
}

// A Set is certificates that change together: one folder of generations, and one
// folder in which their services read them.
type Set struct {
	Name   string // the folder of generations below the state directory
	Folder string // the path that services are configured with, absolute on the host
}

// KeylimeSet holds every certificate of Keylime on a host.
var KeylimeSet = Set{Name: keylime.SetName, Folder: keylime.CertsDir}

func (s Set) parent() string { return path.Dir(s.Folder) }
func (s Set) base() string   { return path.Base(s.Folder) }

// linked reports whether the set's path is a symlink to the real folder. Keylime's is, because
// Keylime makes the folders below its configuration unreadable at each boot.
func (s Set) linked() bool { return s.Folder == keylime.CertsDir }

// realFolder returns the folder that holds the files.
func (s Set) realFolder() string {
	if s.linked() {
		return keylime.LaidDir
	}
	return s.Folder
}

// inFolder calls act with the real folder, if that exists.
func (s site) inFolder(act func(*livedir.Folder) error) error {
	folder, err := livedir.Open(s.Root, s.Set.realFolder())
	if err != nil {
		return safefs.IgnoreAbsent(err)
	}
	defer folder.Close()
	return act(folder)
}

// oldTarget returns where the set's path led under omen-agent v0.1: see migrate.go.
func (s site) oldTarget() string { return path.Join(s.StateDir, s.Set.Name, generation.CurrentName) }

// lockName is the lock's file in the state directory.
const lockName = "install.lock"

// Lock is the one lock of this host's installations, held until Close.
type Lock struct {
	file *flock.Flock // nil: the caller of Under holds it
}

// Close releases the lock.
func (l *Lock) Close() error {
	if l.file == nil {
		return nil
	}
	return l.file.Close()
}

// Under returns this installer for a caller that holds the lock already.
func (i *Installer) Under(lock *Lock) *Installer {
	own := *i
	own.held = lock
	return &own
}

// Lock takes the lock for several installations at once, see Under. A taken lock is ErrBusy.
func (i *Installer) Lock() (*Lock, error) {
	s := i.site()
	state, err := generation.MakeState(s.Root, s.StateDir)
	if err != nil {
		return nil, s.explainDisk(err)
	}
	defer state.Close()
	lock, err := s.takeLock()
	return lock, s.explainDisk(err)
}

func (s site) takeLock() (*Lock, error) {
	name := filepath.Join(s.Root, s.StateDir, lockName)
	lock := flock.New(name, flock.SetFlag(os.O_CREATE|os.O_RDWR|syscall.O_NOFOLLOW), flock.SetPermissions(0o600))
	taken, err := lock.TryLock()
	if err != nil {
		return nil, fmt.Errorf("lock: %w", err)
	}
	if !taken {
		return nil, errors.Join(errhint.Errorf("wait for it; "+termsafe.Command("fuser", name)+" names the process", "%w (lock %s)", ErrBusy, name), lock.Close())
	}
	held, err := lock.Stat()
	if named, gone := os.Lstat(name); err == nil && (gone != nil || !os.SameFile(held, named)) {
		err = errhint.Errorf("run again", "%w (lock %s was removed)", ErrBusy, name) // by an uninstallation
	}
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return &Lock{file: lock}, nil
}

// lock makes the set's store, and takes the lock unless the caller holds it.
func (s site) lock() (*Lock, error) {
	if err := generation.Make(s.Root, s.StateDir, s.Set.Name); err != nil || s.held != nil {
		return &Lock{}, err
	}
	return s.takeLock()
}

// locked runs steps under the lock until one fails. The first step reads what the others need.
func (i *Installer) locked(steps ...func(*found) error) error {
	f := newFound(i)
	defer f.close()
	lock, err := f.site.lock()
	if err != nil {
		return f.site.explainDisk(err)
	}
	return errors.Join(f.site.explainDisk(f.run(steps...)), lock.Close())
}

// explainDisk adds a remedy to errors of a full or read-only disk, and of missing rights.
func (s site) explainDisk(err error) error {
	where := s.StateDir + " and " + s.Set.parent()
	failed := &fs.PathError{}
	errors.As(err, &failed)
	switch below := func(folder string) bool { return strings.HasPrefix(failed.Path, filepath.Join(s.Root, folder)+"/") }; {
	case below(DefaultRunDir):
		where = path.Dir(DefaultRunDir) + ", which is in memory"
	case below(s.Set.realFolder()):
		where = s.Set.realFolder()
	}
	protected := safefs.Protected(failed.Path)
	switch {
	case errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0:
		return &errhint.Error{Err: err, Hint: "run it as root"}
	case errors.Is(err, syscall.EPERM) && protected != "":
		return &errhint.Error{Err: err, Hint: termsafe.Command("chattr", "-i", protected) + ", which is protected from changes"}
	case errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT):
		return &errhint.Error{Err: err, Hint: "free some space below " + where}
	case errors.Is(err, syscall.EROFS):
		return &errhint.Error{Err: err, Hint: "make " + where + " writable: mount it read-write; the sandbox of a unit may need it in ReadWritePaths="}
	}
	return err
}

// isDiskError reports whether the disk is at fault, and not the file.
func isDiskError(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EROFS) || errors.Is(err, ErrNotMemory)
}
