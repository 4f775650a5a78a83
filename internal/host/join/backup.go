// SPDX-License-Identifier: Apache-2.0

package join

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"

	"funlab.casa/omen/internal/util/safefs"
)

// hasWorkFiles reports whether the join directory has files of a join that has not finished.
func (p *place) hasWorkFiles() (bool, error) {
	files, err := p.files()
	return slices.ContainsFunc(workFiles(), func(name string) bool { return files[name] }), err
}

// preserveBackup moves a backup that an earlier join left out of the join directory, unless it is
// identical to agent.toml. After a kill or a failed rollback, it is the only copy of the operator's
// file. It is not restored, because the operator may have edited agent.toml since.
func (p *place) preserveBackup() error {
	files, err := p.files()
	if err != nil || !files[beforeName] {
		return err
	}
	return p.in(func(ours *safefs.Dir) error {
		backup, err := ours.ReadNamedTwice(beforeName, maxText)
		if err != nil {
			return err
		}
		current, err := p.ReadNamedTwice(p.name, maxText)
		if safefs.IgnoreAbsent(err) != nil {
			return err
		}
		if err == nil && bytes.Equal(backup.Content, current.Content) {
			return nil
		}
		name, err := p.unusedBackupName()
		if err != nil {
			return err
		}
		if err := ours.RenameInto(beforeName, p.Dir, name); err != nil {
			return err
		}
		p.log.Warn("an earlier join did not finish; its backup of agent.toml is kept", "file", p.Path()+"/"+name)
		return p.Sync()
	})
}

// unusedBackupName returns agent.toml.before-join.N, with the lowest N that is not in use.
func (p *place) unusedBackupName() (string, error) {
	for n := 1; ; n++ {
		name := p.name + ".before-join." + strconv.Itoa(n)
		info, err := p.Stat(name)
		if err != nil || info.Kind == safefs.Absent {
			return name, err
		}
	}
}

// withBackup adds the path of the backup of agent.toml to the error of a rollback, if there is a backup.
func (p *place) withBackup(err error) error {
	if files, _ := p.files(); !files[beforeName] { // err is the more useful error
		return err
	}
	return fmt.Errorf("%w; the previous agent.toml is saved as %s/%s", err, p.folder(), beforeName)
}
