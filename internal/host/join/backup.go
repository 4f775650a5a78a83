// SPDX-License-Identifier: Apache-2.0

package join

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"

	"funlab.casa/omen/internal/util/safefs"
)

// hasWorkFiles reports whether the join directory contains files from a join that has not finished.
func (d *configDir) hasWorkFiles() (bool, error) {
	files, err := d.listJoinDir()
	return slices.ContainsFunc(workFiles(), func(name string) bool { return files[name] }), err
}

// preserveBackup moves an earlier join's backup of agent.toml out of the join directory, unless it
// is identical to the current agent.toml.
//
// If that join was killed or its rollback failed, the backup is the only copy of the operator's
// file. The backup is not restored automatically, because the operator may have edited agent.toml
// since then.
func (d *configDir) preserveBackup() error {
	files, err := d.listJoinDir()
	if err != nil || !files[backupName] {
		return err
	}
	return d.inJoinDir(func(joinDir *safefs.Dir) error {
		backup, err := joinDir.ReadHardLinked(backupName, maxFileSize)
		if err != nil {
			return err
		}
		current, err := d.ReadHardLinked(d.configName, maxFileSize)
		if safefs.IgnoreNotExist(err) != nil {
			return err
		}
		if err == nil && bytes.Equal(backup.Content, current.Content) {
			return nil
		}
		name, err := d.unusedBackupName()
		if err != nil {
			return err
		}
		if err := os.Chmod(joinDir.ProcPath(backupName), os.FileMode(configMode(backup.Mode))); err != nil { //nolint:gosec // the name is a constant in an open directory
			return err
		}
		if err := joinDir.RenameInto(backupName, d.Dir, name); err != nil {
			return err
		}
		d.log.Warn("an earlier join did not finish; its backup of agent.toml is kept", "file", d.Path()+"/"+name)
		return d.Sync()
	})
}

// unusedBackupName returns agent.toml.before-join.N, with the lowest N that is not in use.
func (d *configDir) unusedBackupName() (string, error) {
	for n := 1; ; n++ {
		name := d.configName + ".before-join." + strconv.Itoa(n)
		info, err := d.Stat(name)
		if err != nil || info.Kind == safefs.Absent {
			return name, err
		}
	}
}

// withBackupPath adds the path of the agent.toml backup to a rollback error, if a backup exists.
func (d *configDir) withBackupPath(err error) error {
	// Ignore a failure to list the directory, because the rollback error matters more.
	if files, _ := d.listJoinDir(); !files[backupName] {
		return err
	}
	return fmt.Errorf("%w; the previous agent.toml is saved as %s/%s", err, d.joinDirPath(), backupName)
}
