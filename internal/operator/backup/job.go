// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"archive/tar"
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/util/diskspace"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// The tokens of the machine's jobs.
//
//nolint:gosec // paths
const (
	// SnapshotTokenFile exists if the job takes snapshots, whether or not OpenBao runs from its package on this machine.
	SnapshotTokenFile = ConfigDir + "/backup.token"
	StatusTokenFile   = ConfigDir + "/status.token"
)

// A Job saves one backup of a machine.
type Job struct {
	Machine
	Dir     string                 // absolute path of the directory for the backups
	Connect func() *openbao.Client // called only for a snapshot
	CAFile  string                 // the file that verifies OpenBao's listener; empty for the system's CAs
	// CopyTo, if set, is the scp target of each new file, or a program that gets the file's path.
	CopyTo string
	Output io.Writer // for scp or that program
	Now    time.Time
}

// A Result lists what a job has done.
type Result struct {
	Files   []string `json:"files"` // the snapshot is last
	Copied  bool     `json:"copied"`
	LeftOut []string `json:"left_out,omitempty"`
}

// Run saves a backup, thins the backups of changes, copies the new one, and then deletes expired backups. If only the
// archive fails, in part or whole, Run still saves and copies the rest, and returns an error at the end.
func (j Job) Run(ctx context.Context) (Result, error) {
	lock := newDirLock(j.Dir)
	if _, err := lock.TryLockContext(ctx, time.Second); err != nil {
		return Result{}, fmt.Errorf("lock %s: %w", j.Dir, err)
	}
	defer func() { _ = lock.Close() }() // the end of the process releases it too
	j.removeAbandonedCopies()

	keys, keysErr := j.optionalKeys()
	if keys != nil {
		j.Name = cmp.Or(keys.Machine, j.Name) // the host name may have changed since the setup
	}
	result, saveErr := j.saveMakingRoom(ctx, keys)
	if len(result.Files) == 0 {
		return result, errors.Join(keysErr, saveErr)
	}
	// This does not wait for the copy, because each failed copy causes further backups.
	thinErr := thin(j.Dir, j.Name, j.readChanges().Runs, j.Now)
	if err := j.copyFiles(ctx, result.Files); err != nil {
		return result, errors.Join(keysErr, saveErr, thinErr, err)
	}
	result.Copied = j.CopyTo != ""
	var recordErr error
	if !slices.ContainsFunc(result.Files, exists) {
		recordErr = backupstate.RecordMovedBackup(j.Dir)
	}
	_, pruneErr := prune(j.Dir, j.Name, j.Now)
	return result, errors.Join(keysErr, saveErr, recordErr, pruneErr, thinErr)
}

// optionalKeys returns nil for a machine whose archive is not set up.
func (m Machine) optionalKeys() (*machineKeys, error) {
	if !m.IsSetUp() {
		return nil, nil
	}
	keys, err := m.readKeys()
	if err != nil {
		return nil, errhint.Errorf(setupHint, "read the backup's keys: %w", err)
	}
	return keys, nil
}

// saveMakingRoom deletes the expired backups early if the disk is full, because it would otherwise stay full.
func (j Job) saveMakingRoom(ctx context.Context, keys *machineKeys) (Result, error) {
	// OpenBao refuses a snapshot while it cannot write its audit log, and its error does not name the disk.
	if space, err := diskspace.Of(j.Dir); err == nil && space.IsLow() {
		_, _ = prune(j.Dir, j.Name, j.Now) // Run repeats this, and reports an error
	}
	result, err := j.saveFiles(ctx, keys)
	if !errors.Is(err, syscall.ENOSPC) && !errors.Is(err, syscall.EDQUOT) {
		return result, err
	}
	if deleted, _ := prune(j.Dir, j.Name, j.Now); deleted == 0 { // the full disk matters more than an error
		return result, err
	}
	// The first attempt's archive names a snapshot that the second attempt replaces.
	if removeErr := os.Remove(filepath.Join(j.Dir, archiveName(j.Name, j.Now))); safefs.IgnoreNotExist(removeErr) != nil {
		return result, errors.Join(err, removeErr)
	}
	return j.saveFiles(ctx, keys)
}

// saveFiles returns the files that it has saved, also after an error. keys may be nil.
func (j Job) saveFiles(ctx context.Context, keys *machineKeys) (result Result, err error) {
	manifest := &Manifest{Machine: j.Name, Time: j.Now.UTC().Truncate(time.Second)}
	c := &collector{Machine: j.Machine, manifest: manifest, caFile: j.CAFile, needsAppliedFleets: true}
	var snapshot []string
	if j.takesSnapshot(keys) {
		bao := j.Connect().WithNamespace("")
		c.needsAppliedFleets = !j.hasAllFleetFiles(bao)
		path, err := j.saveSnapshot(bao, manifest, keys)
		if errors.Is(err, errSnapshotLacksKey) { // no restore could decrypt an archive
			return Result{Files: []string{path}}, err
		}
		if err != nil {
			return result, err
		}
		snapshot = []string{path}
	}
	if keys != nil {
		result.Files, err = j.saveArchive(ctx, c, keys)
	}
	result.Files = append(result.Files, snapshot...)
	result.LeftOut = manifest.LeftOut
	return result, err
}

// takesSnapshot reports whether the job saves OpenBao's storage. Without keys, that is all that it can save.
func (m Machine) takesSnapshot(keys *machineKeys) bool {
	return keys == nil || keys.HasOpenBao || exists(m.Path(SnapshotTokenFile))
}

// errSnapshotLacksKey occurs after a restore of a snapshot from before the key.
var errSnapshotLacksKey = errors.New("OpenBao no longer has the key of this machine's backups, so only the snapshot was saved") //nolint:staticcheck // OpenBao is a name

func (j Job) saveSnapshot(bao *openbao.Client, manifest *Manifest, keys *machineKeys) (path string, err error) {
	status := bao.SealStatus()
	if status.Storage != "" && status.Storage != "raft" {
		return "", errhint.Errorf(`see "Back up without Raft" in /usr/share/doc/omen/docs/reference/restore.md`,
			"OpenBao's storage type is %s, but only integrated storage (Raft) has snapshots", status.Storage)
	}
	bao.RenewToken()
	keyID := ""
	if keys != nil {
		keyID = keys.KeyID
	}
	var facts snapshotFacts
	path, err = j.save(snapshotName(manifest.Time), func(file *os.File) (err error) {
		bao.SaveSnapshot(file)
		if err := bao.Err(); err != nil {
			return fmt.Errorf("save a snapshot: %w", err)
		}
		facts, err = inspectSnapshot(file.Name(), keyID)
		return err
	})
	if err != nil {
		return "", err
	}
	if keys == nil {
		return path, nil
	}
	if !facts.hasKey {
		return path, errhint.Errorf(setupHint, "%w", errSnapshotLacksKey)
	}
	if keys.HasOpenBao {
		manifest.OpenBao = &OpenBaoPart{SnapshotSHA256: facts.sha256, Seal: status.Seal}
	} else {
		manifest.LeftOut = append(manifest.LeftOut, "OpenBao's configuration, because "+ServerConfigFile+" names no Raft storage on this machine")
	}
	return path, nil
}

// saveArchive returns the archive's path, if it has saved one. That archive lacks a part if err is not nil.
func (j Job) saveArchive(ctx context.Context, c *collector, keys *machineKeys) (paths []string, err error) {
	path, err := j.save(archiveName(j.Name, c.manifest.Time), func(file *os.File) error {
		buffer := bufio.NewWriterSize(file, 1<<20)
		err := writeArchive(buffer, keys, c.manifest, func(files *tar.Writer) error {
			c.collect(ctx, files)
			return ctx.Err()
		})
		if err != nil {
			return err
		}
		return buffer.Flush()
	})
	if err != nil {
		return nil, fmt.Errorf("save the machine's files: %w", err)
	}
	return []string{path}, errors.Join(c.failures...)
}

// save creates a file in the job's directory. The file gets its name only when it is complete.
func (j Job) save(name string, write func(*os.File) error) (path string, err error) {
	temporary := filepath.Join(j.Dir, "incomplete")
	file, err := os.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return "", err
	}
	defer file.Close()
	defer func() {
		removeErr := safefs.IgnoreNotExist(os.Remove(temporary))
		err = errors.Join(err, removeErr)
	}()
	if err := write(file); err != nil {
		return "", err
	}
	if err := file.Sync(); err != nil {
		return "", err
	}
	path = filepath.Join(j.Dir, name)
	return path, os.Rename(temporary, path)
}
