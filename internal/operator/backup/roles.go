// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"

	"github.com/gofrs/flock"

	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/system/service"
)

// RunsOpenBao reports whether OpenBao's unit is turned on, or anything else has started an OpenBao with the
// storage of [ServerConfigFile]. That file alone shows nothing, because the package with the bao command installs it.
func (m Machine) RunsOpenBao(ctx context.Context) (bool, error) {
	if m.IsStorageInUse() {
		return true, nil
	}
	if m.Root != "" { // systemd's units belong to the real root directory
		return false, nil
	}
	states, err := service.States(ctx, []string{backupstate.OpenBaoUnit})
	return slices.ContainsFunc(states, service.State.IsTurnedOn), err
}

// IsStorageInUse looks for the lock that OpenBao holds on its Raft storage.
func (m Machine) IsStorageInUse() bool {
	config, err := m.ReadServerConfig()
	if err != nil || config.DataDir == "" {
		return false
	}
	lock := flock.New(m.Path(config.DataDir+"/vault.db"), flock.SetFlag(os.O_RDONLY))
	defer func() { _ = lock.Close() }() // the end of the process releases it too
	isFree, err := lock.TryRLock()
	return err == nil && !isFree
}

// savesOpenBao reports whether the machine runs an OpenBao whose configuration belongs into its archive.
func (m Machine) savesOpenBao(ctx context.Context) (bool, error) {
	runs, err := m.RunsOpenBao(ctx)
	if err != nil || !runs {
		return false, err
	}
	config, err := m.ReadServerConfig()
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist), nil // the job reports any other error
	}
	return config.DataDir != "" && exists(m.Path(config.DataDir+"/raft")), nil
}

// RunsKeylimeServers reports whether the machine's archive has Keylime's verifier or registrar.
func (m Machine) RunsKeylimeServers() bool { return len(m.keylimeServers()) > 0 }

// HasKeylimeFromSetup looks for the symlink that "omen-setup keylime-servers" creates next to the units.
func (m Machine) HasKeylimeFromSetup() bool {
	target, _ := os.Readlink(m.Path("/usr/local/bin/keylime-policy")) // most machines lack the symlink
	return target == "keylime_tenant" && exists(m.Path(quadletDir+"/keylime_verifier.container"))
}
