// SPDX-License-Identifier: Apache-2.0

package tpmsim

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// A State is a powered-off device, stored in a directory with all of swtpm's persistent data.
type State struct {
	dir string
}

// OpenState opens the state directory of a device that was manufactured earlier.
func OpenState(dir string) (*State, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	if _, err := os.Stat(filepath.Join(dir, permanentStateFile)); err != nil {
		return nil, fmt.Errorf("open TPM state: %w", err)
	}
	return &State{dir: dir}, nil
}

// permanentStateFile is the file in which swtpm stores the TPM's non-volatile state.
const permanentStateFile = "tpm2-00.permall"

// Dir returns the absolute path of the state directory.
func (s *State) Dir() string { return s.dir }

// Clone copies a powered-off device into a new sibling directory. The copy has the same seeds, and
// therefore the same EKs and TPM ID. A server sees the original and the copy as the same machine.
func (s *State) Clone() (*State, error) {
	dir, err := os.MkdirTemp(filepath.Dir(s.dir), "clone-")
	if err != nil {
		return nil, err
	}
	return s.cloneTo(dir)
}

// CloneTo is like [State.Clone], but copies the device into dir, which it creates if necessary.
func (s *State) CloneTo(dir string) (*State, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	return s.cloneTo(dir)
}

func (s *State) cloneTo(dir string) (*State, error) {
	files, err := readSnapshot(s.dir)
	if err != nil {
		return nil, err
	}
	// Do not copy swtpm's lock file. It would be harmless, but it belongs to the original's
	// process.
	delete(files, ".lock")
	if err := files.write(dir); err != nil {
		return nil, err
	}
	return &State{dir: dir}, nil
}

// Remove deletes the state directory.
func (s *State) Remove() error { return os.RemoveAll(s.dir) }

// A dirSnapshot holds the contents of a directory's regular files, keyed by file name. Test
// binaries cache devices in this form, because this package has no exit hook in which to delete
// them from disk.
type dirSnapshot map[string][]byte

func readSnapshot(dir string) (dirSnapshot, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	snapshot := dirSnapshot{}
	for _, entry := range entries {
		if !entry.Type().IsRegular() {
			continue
		}
		content, err := os.ReadFile(filepath.Join(dir, entry.Name()))
		if err != nil {
			return nil, err
		}
		snapshot[entry.Name()] = content
	}
	if len(snapshot) == 0 {
		return nil, errors.New("read " + dir + ": no files")
	}
	return snapshot, nil
}

func (s dirSnapshot) write(dir string) error {
	for name, content := range s {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o600); err != nil {
			return err
		}
	}
	return nil
}
