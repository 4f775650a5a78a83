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

	heldLock *Lock // see Under; nil: each installation takes the lock
}

// DefaultStateDir is where the agent keeps what it writes.
const DefaultStateDir = "/var/lib/omen-agent"

// installerConfig is an Installer with its defaults filled in.
type installerConfig Installer

func (i *Installer) config() installerConfig {
	cfg := installerConfig(*i)
	cfg.Root, cfg.StateDir = filepath.Clean(cmp.Or(i.Root, "/")), filepath.Clean(cmp.Or(i.StateDir, DefaultStateDir))
	cfg.Set, cfg.Log = cmp.Or(i.Set, KeylimeSet), cmp.Or(i.Log, slog.New(slog.DiscardHandler))
	return cfg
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

// usesSymlink reports whether the set's path is a symlink to the real folder. Keylime's is, because
// Keylime makes the folders below its configuration unreadable at each boot.
func (s Set) usesSymlink() bool { return s.Folder == keylime.CertsDir }

// liveDir returns the folder that holds the files.
func (s Set) liveDir() string {
	if s.usesSymlink() {
		return keylime.LaidDir
	}
	return s.Folder
}

// withLiveDir calls act with the real folder, if that exists.
func (cfg installerConfig) withLiveDir(act func(*livedir.Folder) error) error {
	dir, err := livedir.Open(cfg.Root, cfg.Set.liveDir())
	if err != nil {
		return safefs.IgnoreAbsent(err)
	}
	defer dir.Close()
	return act(dir)
}

// legacyTarget returns where the set's path led under omen-agent v0.1: see migrate.go.
func (cfg installerConfig) legacyTarget() string {
	return path.Join(cfg.StateDir, cfg.Set.Name, generation.CurrentName)
}

// lockFile is the lock's file in the state directory.
const lockFile = "install.lock"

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
	clone := *i
	clone.heldLock = lock
	return &clone
}

// Lock takes the lock for several installations at once, see Under. A taken lock is ErrBusy.
func (i *Installer) Lock() (*Lock, error) {
	cfg := i.config()
	state, err := generation.MakeState(cfg.Root, cfg.StateDir)
	if err != nil {
		return nil, cfg.addDiskHint(err)
	}
	defer state.Close()
	lock, err := cfg.tryLock()
	return lock, cfg.addDiskHint(err)
}

func (cfg installerConfig) tryLock() (*Lock, error) {
	name := filepath.Join(cfg.Root, cfg.StateDir, lockFile)
	lock := flock.New(name, flock.SetFlag(os.O_CREATE|os.O_RDWR|syscall.O_NOFOLLOW), flock.SetPermissions(0o600))
	acquired, err := lock.TryLock()
	if err != nil {
		return nil, fmt.Errorf("lock: %w", err)
	}
	if !acquired {
		return nil, errors.Join(errhint.Errorf("wait for it; "+termsafe.Command("fuser", name)+" names the process", "%w (lock %s)", ErrBusy, name), lock.Close())
	}
	lockedInfo, err := lock.Stat()
	if pathInfo, statErr := os.Lstat(name); err == nil && (statErr != nil || !os.SameFile(lockedInfo, pathInfo)) {
		err = errhint.Errorf("run again", "%w (lock %s was removed)", ErrBusy, name) // by an uninstallation
	}
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return &Lock{file: lock}, nil
}

// lockSet makes the set's store, and takes the lock unless the caller holds it.
func (cfg installerConfig) lockSet() (*Lock, error) {
	if err := generation.Make(cfg.Root, cfg.StateDir, cfg.Set.Name); err != nil || cfg.heldLock != nil {
		return &Lock{}, err
	}
	return cfg.tryLock()
}

// runLocked runs steps under the lock until one fails. The first step reads what the others need.
func (i *Installer) runLocked(steps ...func(*hostState) error) error {
	hs := newHostState(i)
	defer hs.close()
	lock, err := hs.config.lockSet()
	if err != nil {
		return hs.config.addDiskHint(err)
	}
	return errors.Join(hs.config.addDiskHint(hs.run(steps...)), lock.Close())
}

// addDiskHint adds a remedy to errors of a full or read-only disk, and of missing rights.
func (cfg installerConfig) addDiskHint(err error) error {
	location := cfg.StateDir + " and " + cfg.Set.parent()
	pathErr := &fs.PathError{}
	errors.As(err, &pathErr)
	switch failedUnder := func(dir string) bool { return strings.HasPrefix(pathErr.Path, filepath.Join(cfg.Root, dir)+"/") }; {
	case failedUnder(DefaultRunDir):
		location = path.Dir(DefaultRunDir) + ", which is in memory"
	case failedUnder(cfg.Set.liveDir()):
		location = cfg.Set.liveDir()
	}
	protected := safefs.Protected(pathErr.Path)
	switch {
	case errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0:
		return &errhint.Error{Err: err, Hint: "run it as root"}
	case errors.Is(err, syscall.EPERM) && protected != "":
		return &errhint.Error{Err: err, Hint: termsafe.Command("chattr", "-i", protected) + ", which is protected from changes"}
	case errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT):
		return &errhint.Error{Err: err, Hint: "free some space below " + location}
	case errors.Is(err, syscall.EROFS):
		return &errhint.Error{Err: err, Hint: "make " + location + " writable: mount it read-write; the sandbox of a unit may need it in ReadWritePaths="}
	}
	return err
}

// isDiskError reports whether the disk is at fault, and not the file.
func isDiskError(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EROFS) || errors.Is(err, ErrNotMemory)
}
