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

	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/install/livedir"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// Installer installs a certificate set and reports on its state. The zero value installs Keylime's
// set on the running system. An Installer can be reused, but is not safe for concurrent use.
type Installer struct {
	// Root is the root directory for all paths except those of start commands. The default is "/".
	Root string
	// StateDir is the directory for generations and records. The default is DefaultStateDir.
	StateDir string
	// Set is the certificate set to install. The default is KeylimeSet.
	Set Set
	// Trust holds CAs that services trust in addition to the CAs of their certificates.
	Trust Trust
	// Open unseals keys that are carried over or restored by a rollback. If it is nil, no key can
	// be unsealed.
	Open Opener
	// Sign signs with TPM-resident keys during probes. If it is nil, a probe that needs such a key
	// fails.
	Sign SignFunc
	// Log receives log messages. If it is nil, they are discarded.
	Log *slog.Logger
	// Outage limits how long one service may be down during a restart or reload. If it is zero,
	// only the service's own timeouts apply.
	Outage time.Duration

	// Attestation holds the addresses and the mode for Keylime's components. If it is zero, they
	// keep their own settings.
	Attestation KeylimeAttestation
	// StartAttestation starts the services that Attestation covers, even if they were stopped.
	StartAttestation bool

	// CheckDirectory, if set, is called before an operation changes the set's directory. An error stops
	// that operation. Unseal still restores the keys, because they are stored elsewhere.
	CheckDirectory func() error
}

// DefaultStateDir is the directory in which omen-agent stores its state.
const DefaultStateDir = unitfile.StateDir

// installerConfig is a copy of an Installer with the defaults filled in.
type installerConfig Installer

func (i *Installer) config() installerConfig {
	cfg := installerConfig(*i)
	cfg.Root = filepath.Clean(cmp.Or(i.Root, "/"))
	cfg.StateDir = filepath.Clean(cmp.Or(i.StateDir, DefaultStateDir))
	cfg.Set = cmp.Or(i.Set, KeylimeSet)
	cfg.Log = cmp.Or(i.Log, slog.New(slog.DiscardHandler))
	return cfg
}

// A Set identifies a group of certificates that are installed together. Each certificate set has
// one store of generations, and one directory from which its services read the files.
type Set struct {
	Name   string // name of the certificate set's store below the state directory
	Folder string // absolute path of the directory that services are configured with
}

// KeylimeSet is the certificate set that holds all of a host's Keylime certificates.
var KeylimeSet = Set{Name: keylime.SetName, Folder: keylime.CertsDir}

func (s Set) parent() string { return path.Dir(s.Folder) }
func (s Set) base() string   { return path.Base(s.Folder) }

// usesSymlink reports whether the certificate set's path is a symlink to the live directory. That
// is the case for Keylime's set, because Keylime makes the directories below /etc/keylime
// unreadable at each boot.
func (s Set) usesSymlink() bool { return s.Folder == keylime.CertsDir }

// liveDir returns the path of the directory that actually contains the certificate set's files.
func (s Set) liveDir() string {
	if s.usesSymlink() {
		return keylime.LiveDir
	}
	return s.Folder
}

// withLiveDir opens the live directory and calls act with it. It does nothing if the directory does
// not exist.
func (cfg installerConfig) withLiveDir(act func(*livedir.Dir) error) error {
	dir, err := livedir.Open(cfg.Root, cfg.Set.liveDir())
	if err != nil {
		return safefs.IgnoreNotExist(err)
	}
	defer dir.Close()
	return act(dir)
}

// legacyTarget returns the target of the certificate set's symlink in the layout of omen-agent
// v0.1. See migrate.go.
func (cfg installerConfig) legacyTarget() string {
	return path.Join(cfg.StateDir, cfg.Set.Name, generation.CurrentName)
}

// lockFile is the name of the install lock in the state directory.
const lockFile = "install.lock"

// Lock is the install lock, which serializes all installations on a host. It is held until Close is
// called.
type Lock struct {
	file *flock.Flock
}

// Close releases the lock.
func (l *Lock) Close() error { return l.file.Close() }

// Lock takes the install lock. It returns ErrBusy if the lock is already held.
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
		busyErr := errhint.Errorf("wait for the other process to finish. To see which process it is, run: "+termsafe.Command("fuser", name), "%w (lock %s)", ErrBusy, name)
		return nil, errors.Join(busyErr, lock.Close())
	}
	lockedInfo, err := lock.Stat()
	pathInfo, statErr := os.Lstat(name)
	if err == nil && (statErr != nil || !os.SameFile(lockedInfo, pathInfo)) {
		// An uninstallation has deleted the lock file. Holding a lock on the deleted file would not
		// exclude other processes.
		err = errhint.Errorf("run the command again", "%w (lock %s was removed)", ErrBusy, name)
	}
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return &Lock{file: lock}, nil
}

// lockSet creates the certificate set's store and takes the install lock.
func (cfg installerConfig) lockSet() (*Lock, error) {
	if err := generation.Make(cfg.Root, cfg.StateDir, cfg.Set.Name); err != nil {
		return nil, err
	}
	return cfg.tryLock()
}

// runLocked takes the install lock and runs the steps in order, until one fails. The steps share an
// initially empty hostState, so the first step has to read what the others need.
func (i *Installer) runLocked(steps ...func(*hostState) error) error {
	hs := newHostState(i)
	defer hs.close()
	lock, err := hs.config.lockSet()
	if err != nil {
		return hs.config.addDiskHint(err)
	}
	err = hs.config.addDiskHint(hs.run(steps...))
	return errors.Join(err, lock.Close())
}

// addDiskHint adds a hint to errors that are caused by a full or read-only file system, an
// immutable file, or missing root privileges.
func (cfg installerConfig) addDiskHint(err error) error {
	location := cfg.StateDir + " and " + cfg.Set.parent()
	pathErr := &fs.PathError{}
	errors.As(err, &pathErr)
	failedUnder := func(dir string) bool { return strings.HasPrefix(pathErr.Path, filepath.Join(cfg.Root, dir)+"/") }
	switch {
	case failedUnder(DefaultRunDir):
		location = path.Dir(DefaultRunDir) + ", which is in memory"
	case failedUnder(cfg.Set.liveDir()):
		location = cfg.Set.liveDir()
	}
	protected := safefs.FindImmutable(pathErr.Path)
	switch {
	case errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0:
		return &errhint.Error{Err: err, Hint: "run the command as root"}
	case errors.Is(err, syscall.EPERM) && protected != "":
		return &errhint.Error{Err: err, Hint: protected + " has the immutable attribute, so omen-agent cannot change it"}
	case errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT):
		return &errhint.Error{Err: err, Hint: "free some space under " + location}
	case errors.Is(err, syscall.EROFS):
		return &errhint.Error{Err: err, Hint: "make " + location + " writable by mounting it read-write. If omen-agent runs in a systemd unit, you may also need to add it to ReadWritePaths="}
	}
	return err
}

// isDiskError reports whether err is caused by the file system, rather than by the contents of a
// file.
func isDiskError(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EROFS) || errors.Is(err, ErrNotMemory)
}
