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
	maxFile     = 1 << 20
)

// kept is the content of [File].
type kept struct {
	Version int    `json:"version"`
	Unit    string `json:"unit"`
	Device  string `json:"tpm"`
	listener
	Shares []tpm.Blob `json:"shares"`
}

func (m Machine) file() string { return filepath.Join(m.Root, File) }

// Keeps reports whether the machine has a file of key shares.
func (m Machine) Keeps() (bool, error) { return exists(m.file()) }

// exists reports whether there is a file or symlink at path.
func exists(path string) (bool, error) {
	_, err := os.Lstat(path)
	if errors.Is(err, unix.ENOTDIR) {
		return false, nil
	}
	return err == nil, safefs.IgnoreAbsent(err)
}

// read reads the file. Whoever can write to it says where the shares are sent, so that must be root.
func (m Machine) read() (k kept, err error) {
	text, _, err := safefs.ReadVetted(m.file(), maxFile, func(info os.FileInfo) error { return safefs.OwnedByRoot(m.file(), info) })
	if err == nil {
		err = json.Unmarshal(text, &k)
	}
	switch {
	case k.Version > fileVersion:
		return kept{}, errhint.Errorf("upgrade omen, or run "+m.command(), "%s has version %d, and this omen reads version %d", File, k.Version, fileVersion)
	case err == nil && (k.Version != fileVersion || k.Address == "" || k.Name == "" || len(k.Shares) == 0):
		err = errors.New("the file is incomplete")
	}
	if err != nil {
		return kept{}, errhint.Errorf("run "+m.command(), "read %s: %w", File, err)
	}
	k.owner = owner{root: m.Root, unit: k.Unit}
	return k, nil
}

// writeDurably replaces a file in one step, which a power cut does not undo.
func writeDurably(path string, content []byte, mode uint32) error {
	if err := safefs.WriteFileSynced(path, content, mode); err != nil {
		return err
	}
	return syncFolder(filepath.Dir(path))
}

// remove durably deletes a file, and the temporary copies that a killed [writeDurably] has left.
// It also deletes the directory if that is empty afterwards.
func remove(path string) error {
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
	if err := syncFolder(dir); err != nil {
		return err
	}
	_ = unix.Rmdir(dir) // fails if it holds other files
	return nil
}

// removeAll calls [remove] for each path in order, and stops at the first error.
func removeAll(paths ...string) error {
	for _, path := range paths {
		if err := remove(path); err != nil {
			return err
		}
	}
	return nil
}

// syncFolder makes the entries of a folder durable, and its own, since it may be new.
func syncFolder(path string) error {
	for _, name := range []string{path, filepath.Dir(path)} {
		folder, err := os.Open(name)
		if err != nil {
			return err
		}
		if err := errors.Join(folder.Sync(), folder.Close()); err != nil {
			return err
		}
	}
	return nil
}

// lock waits until nobody else enters shares or changes the file. The lock is on the folder, which
// only root can open. It ends when the result is closed, or with the process.
func (m Machine) lock(ctx context.Context) (*os.File, error) {
	folder, err := os.Open(filepath.Dir(m.file()))
	for err == nil {
		if err = unix.Flock(int(folder.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
			return folder, nil
		}
		if errors.Is(err, unix.EWOULDBLOCK) {
			openbao.Sleep(ctx, pause)
			err = context.Cause(ctx)
		}
	}
	folder.Close()
	return nil, fmt.Errorf("lock the key shares: %w", err)
}
