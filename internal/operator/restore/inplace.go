// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

const (
	backupDir = "/var/lib/omen-backup"
	// incomingDir, in the data directory, has the restored storage until OpenBao has stopped.
	incomingDir = ".omen-restore"
)

// storageEntries are OpenBao's own entries in its data directory.
var storageEntries = []string{"vault.db", "raft", "node-id"}

// checkInPlace refuses everything but the only node of the backup's own site.
func (r *Restore) checkInPlace(ctx context.Context) error {
	if r.Backup.SnapshotPath == "" {
		return errhint.Errorf("restore that machine's backup on a new machine, without --in-place",
			"--in-place replaces OpenBao's storage, which the backup of %s does not have", r.Backup.Manifest.Machine)
	}
	config, err := r.ReadServerConfig()
	if err != nil {
		return err
	}
	if err := checkHasRaft(config); err != nil {
		return err
	}
	if err := r.checkOwnBackup(config); err != nil {
		return err
	}
	endpoint, err := r.findEndpoint()
	if err != nil {
		return err
	}
	if err := r.checkSingleNode(endpoint.connect(ctx), config); err != nil {
		return err
	}
	if err := r.checkRoomForStaging(); err != nil {
		return err
	}
	return r.checkSpace(config.DataDir, fixedNeed+3*r.Backup.SnapshotSize)
}

func (r *Restore) checkOwnBackup(config backup.ServerConfig) error {
	isOwn, err := r.Backup.IsFrom(r.Machine, config.DataDir)
	if err != nil || isOwn {
		return err
	}
	return errhint.Errorf(`use one of this machine's own backups, with its .zip file, or restore on a new machine. See "What a restore in place checks" in /usr/share/doc/omen/docs/reference/restore.md`,
		"this machine does not have the backup's key, so the backup may be another site's")
}

// checkSingleNode asks a running OpenBao. If that has no answer, the newest snapshot counts.
func (r *Restore) checkSingleNode(live *openbao.Client, config backup.ServerConfig) (err error) {
	token, _ := safefs.ReadFile(r.Path(backup.StatusTokenFile), maxTokenSize) // without it, OpenBao has no answer
	nodes := len(openbao.Get[raftConfiguration](live.WithToken(strings.TrimSpace(string(token))), "sys/storage/raft/configuration").Config.Servers)
	if nodes == 0 {
		nodes, err = r.Backup.CountNodes(r.Path(backupDir))
	}
	if err == nil && (nodes > 1 || config.JoinsCluster) {
		return errhint.Errorf(`see "Restore a cluster" in /usr/share/doc/omen/docs/reference/restore.md`, "this OpenBao is a node of a cluster, which --in-place would split")
	}
	return err
}

type raftConfiguration struct {
	Config struct{ Servers []struct{ Address string } }
}

// replaceStorage stops OpenBao only once the restored storage is on its disk.
func (r *Restore) replaceStorage(ctx context.Context) error {
	config, err := r.ReadServerConfig()
	if err != nil {
		return err
	}
	dataDir := r.Path(config.DataDir)
	incoming := filepath.Join(dataDir, incomingDir)
	if err := os.RemoveAll(incoming); err != nil { // an interrupted run's copy
		return err
	}
	if err := r.createServerDirs(config); err != nil {
		return err
	}
	if err := r.copyStorage(ctx, incoming, config); err != nil {
		return err
	}
	r.Operator.Say("Stopping OpenBao.")
	if err := r.Server.Stop(ctx); err != nil {
		return err
	}
	if r.IsStorageInUse() {
		return errhint.Errorf("stop that program, and run the same command again", "openbao.service has stopped, but another program still uses %s", config.DataDir)
	}
	r.progress.IsSwapping = true
	if err := r.progress.save(r.Machine); err != nil {
		return err
	}
	if err := r.moveStorageAside(dataDir); err != nil {
		return err
	}
	if err := r.announceGap(); err != nil {
		return err
	}
	if err := moveStorage(incoming, dataDir); err != nil {
		return err
	}
	return os.Remove(incoming)
}

// moveStorageAside takes a new directory each time. After an interruption, OpenBao may have started with empty
// storage, which must not replace what the first run has moved.
func (r *Restore) moveStorageAside(dataDir string) error {
	if !hasStorage(dataDir) {
		return nil
	}
	aside, err := os.MkdirTemp(dataDir, time.Now().UTC().Format("before-restore-20060102T150405Z-"))
	if err != nil {
		return err
	}
	r.note("OpenBao's earlier storage is in %s. Delete it once you no longer need it.", aside)
	if err := r.progress.save(r.Machine); err != nil {
		return err
	}
	return moveStorage(dataDir, aside)
}

func hasStorage(dataDir string) bool {
	return slices.ContainsFunc(storageEntries, func(name string) bool {
		_, err := os.Lstat(filepath.Join(dataDir, name))
		return !errors.Is(err, fs.ErrNotExist)
	})
}

func moveStorage(from, to string) error {
	for _, name := range storageEntries {
		if err := os.Rename(filepath.Join(from, name), filepath.Join(to, name)); safefs.IgnoreNotExist(err) != nil {
			return err
		}
	}
	return nil
}

// tryAutoUnseal lets the machine's auto-unseal finish, and notes if it no longer has the right key shares.
func (r *Restore) tryAutoUnseal(ctx context.Context, bao *openbao.Client) error {
	if !r.IsInPlace || !bao.SealStatus().Sealed || !r.Server.AutoUnseal(ctx) {
		return bao.Err()
	}
	r.progress.IsAutoUnsealStale = bao.SealStatus().Sealed
	if err := bao.Err(); err != nil {
		return err
	}
	return r.progress.save(r.Machine)
}
