// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// File is where the sealed shares are kept.
const File = "/var/lib/omen/auto-unseal.json"

const (
	fileVersion = 1
	maxFileSize = 1 << 20
)

// sharesFile is the content of [File].
type sharesFile struct {
	Version int    `json:"version"`
	Unit    string `json:"unit"`
	Device  string `json:"tpm"`
	listener
	Shares []tpm.Blob `json:"shares"`
}

func (m Machine) sharesPath() string { return filepath.Join(m.Root, File) }

// Keeps reports whether the machine has a file of key shares.
func (m Machine) Keeps() (bool, error) { return exists(m.sharesPath()) }

// exists reports whether there is a file or symlink at path.
func exists(path string) (bool, error) {
	_, err := os.Lstat(path)
	if errors.Is(err, unix.ENOTDIR) {
		return false, nil
	}
	return err == nil, safefs.IgnoreAbsent(err)
}

// readSharesFile reads the file. Whoever can write to it says where the shares are sent, so that must be root.
func (m Machine) readSharesFile() (file sharesFile, err error) {
	data, _, err := safefs.ReadVetted(m.sharesPath(), maxFileSize, func(info os.FileInfo) error { return safefs.OwnedByRoot(m.sharesPath(), info) })
	if err == nil {
		err = json.Unmarshal(data, &file)
	}
	switch {
	case file.Version > fileVersion:
		return sharesFile{}, errhint.Errorf("upgrade omen, or run "+m.setupCommand(), "%s has version %d, and this omen reads version %d", File, file.Version, fileVersion)
	case err == nil && (file.Version != fileVersion || file.Address == "" || file.Name == "" || len(file.Shares) == 0):
		err = errors.New("the file is incomplete")
	}
	if err != nil {
		return sharesFile{}, errhint.Errorf("run "+m.setupCommand(), "read %s: %w", File, err)
	}
	file.owner = unitOwner{root: m.Root, unit: file.Unit}
	return file, nil
}

// writeDurably replaces a file in one step, which a power cut does not undo.
func writeDurably(path string, content []byte, mode uint32) error {
	if err := safefs.WriteFileSynced(path, content, mode); err != nil {
		return err
	}
	return syncDir(filepath.Dir(path))
}

// removeDurably durably deletes a file, and the temporary copies that a killed [writeDurably] has left.
// It also deletes the directory if that is empty afterwards.
func removeDurably(path string) error {
	dir := filepath.Dir(path)
	name := filepath.Base(path)
	entries, err := os.ReadDir(dir)
	if err != nil {
		return safefs.IgnoreAbsent(err)
	}
	for _, entry := range entries {
		if entry.Name() != name && !strings.HasPrefix(entry.Name(), "."+name+".new-") {
			continue
		}
		if err := safefs.IgnoreAbsent(os.Remove(filepath.Join(dir, entry.Name()))); err != nil {
			return err
		}
	}
	if err := syncDir(dir); err != nil {
		return err
	}
	_ = unix.Rmdir(dir) // fails if it holds other files
	return nil
}

// removeAllDurably calls [remove] for each path in order, and stops at the first error.
func removeAllDurably(paths ...string) error {
	for _, path := range paths {
		if err := removeDurably(path); err != nil {
			return err
		}
	}
	return nil
}

// syncDir makes the entries of a folder durable, and its own, since it may be new.
func syncDir(path string) error {
	for _, name := range []string{path, filepath.Dir(path)} {
		dir, err := os.Open(name)
		if err != nil {
			return err
		}
		if err := errors.Join(dir.Sync(), dir.Close()); err != nil {
			return err
		}
	}
	return nil
}

// lock waits until nobody else enters shares or changes the file. The lock is on the folder, which
// only root can open. It ends when the result is closed, or with the process.
func (m Machine) lock(ctx context.Context) (*os.File, error) {
	dir, err := os.Open(filepath.Dir(m.sharesPath()))
	for err == nil {
		if err = unix.Flock(int(dir.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
			return dir, nil
		}
		if errors.Is(err, unix.EWOULDBLOCK) {
			openbao.Sleep(ctx, pollInterval)
			err = context.Cause(ctx)
		}
	}
	dir.Close()
	return nil, fmt.Errorf("lock the key shares: %w", err)
}
