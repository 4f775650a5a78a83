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

	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/sleep"
)

// SharesPath is the path of the file that stores the TPM-sealed key shares.
const SharesPath = "/var/lib/omen/auto-unseal.json"

const (
	fileVersion = 1
	maxFileSize = 1 << 20
)

// sharesFile is the JSON content of the file at [SharesPath].
type sharesFile struct {
	Version int    `json:"version"`
	Unit    string `json:"unit"`
	Device  string `json:"tpm"`
	listener
	Shares []tpm.Blob `json:"shares"`
}

func (m Machine) sharesPath() string { return filepath.Join(m.Root, SharesPath) }

// HasShares reports whether the machine has a key shares file.
func (m Machine) HasShares() (bool, error) { return exists(m.sharesPath()) }

// exists reports whether there is a file or symlink at path.
func exists(path string) (bool, error) {
	_, err := os.Lstat(path)
	if errors.Is(err, unix.ENOTDIR) {
		return false, nil
	}
	return err == nil, safefs.IgnoreNotExist(err)
}

// readSharesFile reads and validates the key shares file. It rejects a file that users other than
// root can write, because the file determines where the shares are sent.
func (m Machine) readSharesFile() (file sharesFile, err error) {
	data, _, err := safefs.ReadFileChecked(m.sharesPath(), maxFileSize, func(info os.FileInfo) error { return safefs.CheckRootOwned(m.sharesPath(), info) })
	if err == nil {
		err = json.Unmarshal(data, &file)
	}
	switch {
	case file.Version > fileVersion:
		return sharesFile{}, errhint.Errorf("upgrade omen, or set up auto-unseal again: "+m.setupCommand(), "%s has version %d, but this omen reads only version %d", SharesPath, file.Version, fileVersion)
	case err == nil && (file.Version != fileVersion || file.Address == "" || file.Name == "" || len(file.Shares) == 0):
		err = errors.New("the file is incomplete")
	}
	if err != nil {
		return sharesFile{}, errhint.Errorf("set up auto-unseal again: "+m.setupCommand(), "read %s: %w", SharesPath, err)
	}
	file.owner = unitOwner{root: m.Root, unit: file.Unit}
	return file, nil
}

// writeDurably replaces a file atomically, and syncs its directory so that the change survives a
// power cut.
func writeDurably(path string, content []byte, mode uint32) error {
	if err := safefs.WriteFileSynced(path, content, mode); err != nil {
		return err
	}
	return syncDir(filepath.Dir(path))
}

// removeDurably deletes a file, along with any temporary copies that a killed [writeDurably] left
// behind, and syncs the directory. It also deletes the directory if it is empty afterwards.
func removeDurably(path string) error {
	dir := filepath.Dir(path)
	name := filepath.Base(path)
	entries, err := os.ReadDir(dir)
	if err != nil {
		return safefs.IgnoreNotExist(err)
	}
	for _, entry := range entries {
		if entry.Name() != name && !strings.HasPrefix(entry.Name(), "."+name+".new-") {
			continue
		}
		if err := safefs.IgnoreNotExist(os.Remove(filepath.Join(dir, entry.Name()))); err != nil {
			return err
		}
	}
	if err := syncDir(dir); err != nil {
		return err
	}
	_ = unix.Rmdir(dir) // fails if the directory holds other files
	return nil
}

// removeAllDurably calls [removeDurably] for each path in order, and stops at the first error.
func removeAllDurably(paths ...string) error {
	for _, path := range paths {
		if err := removeDurably(path); err != nil {
			return err
		}
	}
	return nil
}

// syncDir calls fsync on a directory and on its parent, because the directory itself may be new.
func syncDir(path string) error {
	for _, name := range []string{path, filepath.Dir(path)} {
		dir, err := os.Open(name)
		if err != nil {
			return err
		}
		syncErr := dir.Sync()
		closeErr := dir.Close()
		if err := errors.Join(syncErr, closeErr); err != nil {
			return err
		}
	}
	return nil
}

// lock takes an exclusive flock on the directory of the key shares file, and waits while another
// process is submitting shares or changing the file. Only root can open that directory. The lock is
// released when the returned file is closed or the process exits.
func (m Machine) lock(ctx context.Context) (*os.File, error) {
	dir, err := os.Open(filepath.Dir(m.sharesPath()))
	for err == nil {
		err = unix.Flock(int(dir.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			return dir, nil
		}
		if errors.Is(err, unix.EWOULDBLOCK) {
			sleep.For(ctx, pollInterval)
			err = context.Cause(ctx)
		}
	}
	dir.Close()
	return nil, fmt.Errorf("lock the key shares: %w", err)
}
