// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/host/systemtrust"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/safefs"
)

// stateDirFiles lists the regular files in the agent's state directory. The agent does not touch
// any other files, because a newer version may have created them.
var stateDirFiles = []string{
	stateFileName, announcementsFileName, notificationLogFileName, keylimeAlarmsFileName, trust.RotationsFile, systemtrust.RecordFile,
	trust.ServerChainFile, host.RecordName, host.RootRecordName, secrets.LockFile, secrets.ServicesLockFile,
}

// moveDamagedStateAside renames state files and directories that have the wrong file type, because
// they can be neither read nor replaced. Failures are only logged. The step that needs the file
// reports the error later.
func (a *Agent) moveDamagedStateAside() {
	for _, s := range a.sets() {
		if err := s.installer.MoveDamagedAside(); err != nil {
			a.log.Warn("cannot check for damaged state", "set", s.name, "error", err)
		}
	}
	if err := safefs.IgnoreNotExist(a.moveDamagedFilesAside()); err != nil {
		a.log.Warn("cannot check for damaged state", "error", err)
	}
}

func (a *Agent) moveDamagedFilesAside() error {
	parent, err := safefs.Open("/", filepath.Dir(a.tpm.StateDir))
	if err != nil {
		return err
	}
	defer parent.Close()
	aside := safefs.AsideMover{Into: parent, Log: a.log}
	if err := aside.MoveIf(parent, filepath.Base(a.tpm.StateDir), safefs.RegularFile, safefs.Other); err != nil {
		return err
	}
	state, err := safefs.Open("/", a.tpm.StateDir)
	if err != nil {
		return err
	}
	defer state.Close()
	aside.Into = state
	for _, name := range stateDirFiles {
		if err := aside.MoveIf(state, name, safefs.Directory, safefs.Other); err != nil {
			return err
		}
	}
	for _, name := range []string{secrets.CopiesDir, filepath.Base(config.LastValidDir)} {
		if err := aside.MoveIf(state, name, safefs.RegularFile, safefs.Other); err != nil {
			return err
		}
	}
	return a.moveDamagedCopiesAside(aside)
}

// moveDamagedCopiesAside moves subdirectories out of the directory of sealed secrets, where every
// entry is treated as a secret.
func (a *Agent) moveDamagedCopiesAside(aside safefs.AsideMover) error {
	copies, err := safefs.Open("/", filepath.Join(a.tpm.StateDir, secrets.CopiesDir))
	if err != nil {
		return err
	}
	defer copies.Close()
	names, err := copies.Names()
	if err != nil {
		return err
	}
	aside.Prefix = secrets.CopiesDir + "-"
	return forEach(names, func(name string) error { return aside.MoveIf(copies, name, safefs.Directory) })
}

// raiseDamageAlarms raises an alarm for each certificate whose stored or installed files are
// damaged.
func (s *State) raiseDamageAlarms(setState SetState) {
	for _, name := range setState.set.names() {
		i := slices.IndexFunc(setState.Damage, func(d install.Damage) bool { return d.Invalidates(name) })
		switch {
		case errors.Is(setState.Err, install.ErrDamaged):
			s.raise(AlarmMissing, alarm.Warning, name, setState.Err.Error()+`; run "omen-agent renew"`)
		case i >= 0:
			s.raise(AlarmMissing, alarm.Warning, name, fmt.Sprintf(`its file %s is damaged or missing; run "omen-agent renew"`, setState.Damage[i].File))
		}
	}
}

// hasGenerations reports whether a set's store has any generation. A set that has only lost the symlink to its
// current generation counts as not installed, although services may use its files.
func (a *Agent) hasGenerations(s certSet) bool {
	return mayHaveGeneration(filepath.Join(a.root(), cmp.Or(s.installer.StateDir, install.DefaultStateDir), s.name))
}

// hasUnsealedKeys reports whether a set has keys in memory, which outlast the loss of its whole store.
func (a *Agent) hasUnsealedKeys(s certSet) bool {
	return mayHaveGeneration(filepath.Join(a.root(), install.DefaultRunDir, s.name))
}

func mayHaveGeneration(dir string) bool {
	names, err := statedir.List(dir)
	return err != nil || slices.ContainsFunc(names, generationName.MatchString)
}

var generationName = regexp.MustCompile(`^gen-\d+$`)
