// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"bytes"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/rundir"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/safefs"
)

// tempFileName is the name of a file while it is being written. The leading dot prevents a
// collision with the name of a secret or any of its files.
const tempFileName = ".new"

// A secretValue is the value of a configured secret, together with the owner of its files.
type secretValue struct {
	*config.Secret
	values   bao.Values
	uid, gid int
}

// openParentDir opens the directory that contains all secrets, and creates it if necessary.
func (m *Manager) openParentDir() (*safefs.Dir, error) {
	runDir := path.Dir(config.SecretsDir)
	dir, err := rundir.Open(m.Root, runDir)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	err = rundir.Check(m.Root, config.SecretsDir, true)
	if errors.Is(err, rundir.ErrNotTmpfs) {
		return nil, errhint.Errorf("mount a tmpfs on "+runDir+", because omen-agent never writes unsealed secrets to disk", "%s is %w", config.SecretsDir, rundir.ErrNotTmpfs)
	}
	if err != nil {
		return nil, err
	}
	return rundir.Open(m.Root, config.SecretsDir)
}

// openSecretDir opens the directory of a secret, and creates it if necessary. The directory is owned
// by root, and the group of the secret's owner may list it.
func (m *Manager) openSecretDir(value secretValue) (*safefs.Dir, error) {
	const mode = 0o751
	parent, err := m.openParentDir()
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	_, hasProgress, err := m.readProgress(value.Name)
	if err != nil {
		return nil, err
	}
	if !hasProgress {
		// Create the progress file before the directory. Removal finds secrets by their progress
		// files.
		if err := m.updateProgress(value.Name, func(p *deliveryProgress) { p.Writing = true }); err != nil {
			return nil, err
		}
	}
	dir, err := parent.Mkdir(value.Name, mode, os.Geteuid(), value.gid)
	if !errors.Is(err, fs.ErrExist) {
		return dir, err
	}
	if dir, err = parent.OpenSubdir(value.Name); err != nil {
		return nil, err
	}
	if err := dir.Chown(mode, os.Geteuid(), value.gid); err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	return dir, nil
}

// writeFiles updates the files of a secret to match value.
//
// If scheduleReload is set and the content changes, it schedules a reload of the service. If only
// the owner or mode changes, it schedules the service to be started if it has failed.
func (m *Manager) writeFiles(value secretValue, copyDigest string, scheduleReload bool) error {
	dir, err := m.openSecretDir(value)
	if err != nil {
		return err
	}
	defer dir.Close()
	toWrite, toRemove, contentChanged, err := diffFiles(dir, value)
	dropped := strings.Join(lists.Subtract(toRemove, tempFileName), ", ")
	if err == nil && contentChanged {
		err = m.updateProgress(value.Name, func(p *deliveryProgress) {
			p.Writing = true
			p.DroppedKeys = dropped
		})
	}
	if err != nil {
		return err
	}
	for _, file := range toWrite {
		if err := dir.ReplaceVia(dir, tempFileName, file); err != nil {
			return err
		}
	}
	for _, name := range toRemove {
		if err := dir.Remove(name); err != nil {
			return err
		}
	}
	if dropped != "" {
		m.Log.Warn("deleted the files of keys that the secret no longer has", "secret", value.Name, "keys", dropped)
	}
	if contentChanged {
		m.Log.Info("secret written", "secret", value.Name, "folder", value.Dir())
	}
	return m.updateProgress(value.Name, func(p *deliveryProgress) {
		wantReload := scheduleReload && value.Service.Action != config.ActionNone
		switch {
		case wantReload && p.Writing:
			p.PendingSince = service.Now()
			p.AccessOnly = false
		case wantReload && len(toWrite) > 0 && p.PendingSince == 0 && value.Service.Unit != "":
			p.PendingSince = service.Now()
			p.AccessOnly = true
		}
		p.CopyDigest = copyDigest
		p.Writing = false
		p.Removed = false
	})
}

// diffFiles returns the files to write and to remove, and reports whether any content changes. A
// file with the wrong owner or mode is replaced instead of fixed in place. That way, a process that
// still has the old file open cannot read later values.
func diffFiles(dir *safefs.Dir, value secretValue) (toWrite []safefs.File, toRemove []string, contentChanged bool, err error) {
	values := value.values.Reveal()
	for _, key := range slices.Sorted(maps.Keys(values)) {
		want := safefs.File{Name: key, Mode: value.Mode(), UID: value.uid, GID: value.gid, Content: []byte(values[key])}
		old, err := dir.Read(key, bao.MaxValuesSize)
		differs := err != nil || !bytes.Equal(old.Content, want.Content)
		if differs {
			contentChanged = true
		}
		if differs || old.Mode != want.Mode || old.UID != want.UID || old.GID != want.GID {
			toWrite = append(toWrite, want)
		}
	}
	toRemove, err = dir.Names()
	toRemove = slices.DeleteFunc(toRemove, func(name string) bool {
		_, wanted := values[name]
		return wanted
	})
	return toWrite, toRemove, contentChanged || len(toRemove) > 0, err
}

// listFiles returns the names of a secret's files. If the directory cannot be listed, the secret
// counts as not delivered.
func (m *Manager) listFiles(secret *config.Secret) []string {
	names, _ := statedir.List(filepath.Join(m.Root, secret.Dir()))
	return slices.DeleteFunc(names, func(name string) bool { return name == tempFileName })
}
