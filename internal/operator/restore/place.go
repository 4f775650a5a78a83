// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"os/user"
	"path/filepath"
	"time"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/shared/restoregap"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// checkDataDir checks the storage that OpenBao will have: that of the archive's configuration, or else that of
// the machine's.
func (r *Restore) checkDataDir() error {
	if r.Backup.SnapshotPath == "" || r.IsInPlace {
		return nil
	}
	text, err := readArchived(r.Machine, backup.ServerConfigFile)
	if err != nil {
		return err
	}
	config, err := backup.ParseServerConfig(text)
	if text == nil {
		config, err = r.ReadServerConfig()
	}
	if err != nil {
		return err
	}
	if err := checkHasRaft(config); err != nil {
		return err
	}
	return r.checkEmpty(config.DataDir)
}

func checkHasRaft(config backup.ServerConfig) error {
	if config.DataDir == "" || config.ClusterAddress == "" {
		return errhint.Errorf(byHandHint, "%s has no Raft storage, or no cluster_addr", backup.ServerConfigFile)
	}
	return nil
}

// placeOnce puts back the machine's files and OpenBao's storage, unless an earlier run has.
func (r *Restore) placeOnce(ctx context.Context) (err error) {
	switch {
	case r.progress.HasFiles:
		return nil
	case r.IsInPlace:
		err = r.replaceStorage(ctx)
	default:
		err = r.placeMachine(ctx)
	}
	if err != nil {
		return err
	}
	r.progress.HasFiles = true
	return r.progress.save(r.Machine)
}

func (r *Restore) placeMachine(ctx context.Context) error {
	if err := eachEntry(r.Machine, backup.MachineFiles, r.placeMachineFile); err != nil {
		return err
	}
	err := eachEntry(r.Machine, backup.SitePrograms, func(name string, header *tar.Header, content io.Reader) error {
		if _, err := os.Lstat(r.Path(name)); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return place(r.Path(name), header, content)
	})
	if err != nil {
		return err
	}
	if err := r.placeAptSources(); err != nil {
		return err
	}
	if r.progress.Manifest.OpenBao == nil {
		return r.placeAppliedFleets(nil, true)
	}
	config, err := r.ReadServerConfig()
	if err != nil {
		return err
	}
	if err := r.createServerDirs(config); err != nil {
		return err
	}
	if err := r.announceGap(); err != nil {
		return err
	}
	return r.copyStorage(ctx, r.Path(config.DataDir), config)
}

// placeMachineFile leaves a private key to its owner and to OpenBao, if its mode lets everybody read it. On the lost
// machine, a directory that the archive lacks may have protected it.
func (r *Restore) placeMachineFile(name string, header *tar.Header, content io.Reader) error {
	if isCredential(name) {
		return nil
	}
	text, err := io.ReadAll(content)
	if err != nil {
		return err
	}
	if header.Mode&0o004 != 0 && bytes.Contains(text, []byte("PRIVATE KEY-----")) {
		header.Mode = header.Mode&0o700 | 0o040
		header.Gname = primaryGroup(r.ServerUser)
	}
	return place(r.Path(name), header, bytes.NewReader(text))
}

// primaryGroup returns "" for a user that the machine lacks.
func primaryGroup(userName string) string {
	account, err := user.Lookup(userName)
	if err != nil {
		return ""
	}
	group, err := user.LookupGroupId(account.Gid)
	if err != nil {
		return ""
	}
	return group.Name
}

// announceGap tells the plugin which time the restore undoes. OpenBao must be stopped.
func (r *Restore) announceGap() error {
	saved := r.progress.Manifest.Time.Unix()
	gap := restoregap.Gap{From: saved, To: max(saved, time.Now().Unix())}
	return safefs.WriteFile(r.Path(restoregap.PendingFile), []byte(restoregap.Format(gap)), 0o644)
}

// copyStorage fills a directory with the loaded snapshot.
func (r *Restore) copyStorage(ctx context.Context, dir string, config backup.ServerConfig) error {
	if _, err := backup.RunProgram(ctx, "cp", "--archive", "--reflink=auto", r.Path(loadedData)+"/.", dir); err != nil {
		return err
	}
	return r.writePeers(dir, config)
}

func (r *Restore) createServerDirs(config backup.ServerConfig) error {
	for _, dir := range append(config.AuditDirs(), defaultAuditDir, config.DataDir) {
		if err := r.createServerDir(r.Path(dir)); err != nil {
			return err
		}
	}
	return nil
}

func (r *Restore) createServerDir(path string) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if err := os.Mkdir(path, 0o700); err != nil {
		return err
	}
	return chown(r.ServerUser, path)
}

// writePeers makes the node the only member of its cluster, under its own ID and address. The storage still has
// those of the temporary OpenBao, with which no other node could join.
func (r *Restore) writePeers(dataDir string, config backup.ServerConfig) error {
	generatedID, err := safefs.ReadFile(filepath.Join(dataDir, "node-id"), 1024)
	if err != nil {
		return err
	}
	address, err := url.Parse(config.ClusterAddress)
	if err != nil {
		return fmt.Errorf("cluster_addr in %s: %w", backup.ServerConfigFile, err)
	}
	peers, err := json.Marshal([]map[string]string{{"id": cmp.Or(config.NodeID, string(generatedID)), "address": address.Host}})
	if err != nil {
		return err
	}
	path := filepath.Join(dataDir, "raft", "peers.json")
	if err := safefs.WriteFile(path, peers, 0o600); err != nil {
		return err
	}
	return chown(r.ServerUser, path)
}
