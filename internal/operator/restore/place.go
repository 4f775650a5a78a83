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
	"path/filepath"
	"slices"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// checkDataDir checks the storage that OpenBao will have: that of the archive's configuration, or else that of
// the machine's.
func (r *Restore) checkDataDir() error {
	if r.Backup.SnapshotPath == "" {
		return nil
	}
	var text []byte
	err := eachEntry(r.Machine, backup.MachineFiles, func(name string, _ *tar.Header, content io.Reader) (err error) {
		if name == backup.ServerConfigFile {
			text, err = io.ReadAll(content)
		}
		return err
	})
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
	if config.DataDir == "" || config.ClusterAddress == "" {
		return errhint.Errorf(byHandHint, "%s has no Raft storage, or no cluster_addr", backup.ServerConfigFile)
	}
	return r.checkEmpty(config.DataDir)
}

func (r *Restore) placeMachineFiles(ctx context.Context) error {
	if err := placeGroup(r.Machine, backup.MachineFiles, r.Path("/")); err != nil {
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
	if err := r.placeFleetFiles(); err != nil {
		return err
	}
	if r.progress.Manifest.OpenBao != nil {
		if err := r.placeStorage(ctx); err != nil {
			return err
		}
	}
	r.progress.HasFiles = true
	return r.progress.save(r.Machine)
}

// placeFleetFiles keeps a file that the operator has already put there, which may be newer.
func (r *Restore) placeFleetFiles() error {
	files, err := r.FleetFiles()
	if err != nil {
		return err
	}
	for _, file := range slices.Backward(files) {
		path := r.Path(file.Path)
		existing, err := os.ReadFile(path)
		if err == nil && !bytes.Equal(existing, file.Content) {
			path += ".from-backup"
		}
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		if err := safefs.WriteFile(path, file.Content, 0o600); err != nil {
			return err
		}
		r.note("The fleet file of the last apply is %s.", path)
	}
	return nil
}

// placeStorage gives OpenBao the loaded snapshot, and the directories of its audit logs.
func (r *Restore) placeStorage(ctx context.Context) error {
	config, err := r.ReadServerConfig()
	if err != nil {
		return err
	}
	for _, dir := range append(config.AuditDirs(), defaultAuditDir, config.DataDir) {
		if err := r.createServerDir(r.Path(dir)); err != nil {
			return err
		}
	}
	dataDir := r.Path(config.DataDir)
	if _, err := backup.RunProgram(ctx, "cp", "--archive", "--reflink=auto", r.Path(loadedData)+"/.", dataDir); err != nil {
		return err
	}
	return r.writePeers(dataDir, config)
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
