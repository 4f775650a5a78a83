// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

const (
	packagedDataDir = "/opt/openbao/data"
	byHandHint      = `see "Restore by hand" in /usr/share/doc/omen/docs/reference/restore.md`
)

// Facts tell omen-setup which steps a restore has. Before [Restore.Begin] has succeeded, they are only what the
// backup claims.
type Facts struct {
	IsPlainSnapshot bool
	HasOpenBao      bool
	HasKeylime      bool
	KeylimeTag      string // empty unless omen-setup installs Keylime's servers
	HasBegun        bool
}

// Facts returns what the backup has.
func (r *Restore) Facts() Facts {
	manifest := r.Backup.Manifest
	return Facts{IsPlainSnapshot: r.Backup.ArchivePath == "", HasOpenBao: r.Backup.SnapshotPath != "", HasKeylime: manifest.Keylime != nil, KeylimeTag: manifest.KeylimeTag()}
}

// Check refuses a restore that cannot work on this machine. It changes nothing.
func (r *Restore) Check(ctx context.Context) (Facts, error) {
	facts := r.Facts()
	unfinished, err := readProgress(r.Machine)
	if err != nil {
		return facts, err
	}
	if unfinished != nil {
		facts.HasBegun = true
		return facts, r.checkContinuation(unfinished)
	}
	if err := r.checkBackupFits(facts); err != nil {
		return facts, err
	}
	switch {
	case r.IsRehearsal:
		return facts, r.checkRoomForStaging()
	case r.IsInPlace:
		return facts, r.checkInPlace(ctx)
	}
	return facts, r.checkNewMachine()
}

func (r *Restore) checkContinuation(unfinished *progress) error {
	if r.IsRehearsal || r.IsInPlace != unfinished.IsInPlace || unfinished.BackupID != r.Backup.ID() {
		return errhint.Errorf("finish that restore with its own command. If you no longer have that backup, delete "+stateDir+", and restore another",
			"this machine has the data of an unfinished restore, from the backup of %s", termsafe.Time(unfinished.Manifest.Time))
	}
	return nil
}

func (r *Restore) checkBackupFits(facts Facts) error {
	manifest := r.Backup.Manifest
	if facts.HasOpenBao && !facts.IsPlainSnapshot && manifest.OpenBao.Seal != "shamir" {
		return errhint.Errorf(byHandHint, "this OpenBao has no unseal keys, because it uses the seal %q", manifest.OpenBao.Seal)
	}
	if r.IsRehearsal && !facts.HasOpenBao {
		return errhint.Errorf("put this file next to a backup of OpenBao's machine, and rehearse that backup",
			"only OpenBao can decrypt the backup of %s", manifest.Machine)
	}
	return nil
}

func (r *Restore) checkNewMachine() error {
	if err := r.checkNoData(); err != nil || r.Backup.ArchivePath == "" {
		return err
	}
	manifest := r.Backup.Manifest
	if !isSameName(manifest.Machine, r.Name) {
		return errhint.Errorf("give the new machine the lost machine's host name, which hostnamectl sets",
			"this is the backup of the machine %q, but this machine is called %q", manifest.Machine, r.Name)
	}
	if _, err := exec.LookPath("omen-agent"); err != nil && manifest.Host != "" {
		return errhint.Errorf("install the package omen-agent", "the lost machine was the host %s, but omen-agent is not installed", manifest.Host)
	}
	if _, err := exec.LookPath("sqlite3"); err != nil && manifest.Keylime != nil {
		return errhint.Errorf("install the package sqlite3", "the backup has Keylime's databases, but sqlite3 is not installed")
	}
	return nil
}

// checkNoData refuses a machine that OpenBao, Keylime's servers or omen-agent have used.
func (r *Restore) checkNoData() error {
	patterns := []string{
		"/var/lib/keylime/*.sqlite", "/etc/containers/systemd/keylime_*.container",
		"/etc/omen-agent/joined", backup.ConfigDir + "/backup.json",
	}
	for _, pattern := range patterns {
		if found, _ := filepath.Glob(r.Path(pattern)); len(found) > 0 { // the patterns are valid
			return hasDataError(found[0])
		}
	}
	if err := r.checkEmpty(packagedDataDir); err != nil {
		return err
	}
	config, err := r.ReadServerConfig()
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return r.checkEmpty(config.DataDir)
}

func (r *Restore) checkEmpty(dataDir string) error {
	if dataDir == "" {
		return nil
	}
	entries, err := os.ReadDir(r.Path(dataDir))
	for _, entry := range entries {
		if entry.Name() != "lost+found" {
			return hasDataError(filepath.Join(dataDir, entry.Name()))
		}
	}
	return safefs.IgnoreNotExist(err)
}

func hasDataError(path string) error {
	return errhint.Errorf("if this machine has made the backup, --in-place replaces only OpenBao's storage. Otherwise restore on a new machine. "+
		`If you have set this one up by mistake, see "Undo omen-setup" in /usr/share/doc/omen/docs/uninstall.md`,
		"this machine already has data: %s", path)
}
