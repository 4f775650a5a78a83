// SPDX-License-Identifier: Apache-2.0

package jobs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/diskspace"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/safefs"
)

// Risks lists what endangers the site, although no job on this machine has failed.
type Risks struct {
	LowDisks        []Disk
	IsBackupOverdue bool
	IsHeartbeatLost bool
	HasFailedTest   bool // see [backupstate.HasFailedTest]
}

// A Disk is a file system that OpenBao or the backup needs.
type Disk struct {
	diskspace.Space
	Dirs []string // the directories on it that they write to
}

// FindRisks leaves out what this user cannot read.
func FindRisks(ctx context.Context) (risks Risks, err error) {
	risks.HasFailedTest = backupstate.HasFailedTest("/")
	job, err := backupstate.Inspect(ctx, "/", time.Now())
	if ignorePermission(err) != nil {
		return risks, err
	}
	risks.IsBackupOverdue = job.IsOverdue && !job.HasFailed
	if risks.IsHeartbeatLost, err = isHeartbeatLost(ctx); err != nil {
		return risks, err
	}
	dirs, configErr := openBaoDirs(ctx)
	risks.LowDisks, err = findLowDisks(append(dirs, job.Dir))
	return risks, errors.Join(configErr, err)
}

// isHeartbeatLost returns false in the fleet check itself. On a site without alerts, that finding would hold back
// the very heartbeat that ends it.
func isHeartbeatLost(ctx context.Context) (bool, error) {
	if IsStatusUnit() || !exists(heartbeatMarker) {
		return false, nil
	}
	states, err := service.States(ctx, []string{statusTimer})
	return slices.ContainsFunc(states, service.State.IsTurnedOn), err
}

// openBaoDirs returns the directories of the storage and the audit logs, if this machine runs OpenBao.
func openBaoDirs(ctx context.Context) ([]string, error) {
	var machine backup.Machine
	if runs, err := machine.RunsOpenBao(ctx); !runs {
		return nil, err
	}
	config, err := machine.ReadServerConfig()
	return append([]string{config.StorageDir}, config.AuditDirs()...), ignoreUnreadable(err)
}

func ignoreUnreadable(err error) error { return ignorePermission(safefs.IgnoreNotExist(err)) }

func findLowDisks(dirs []string) (disks []Disk, err error) {
	var devices []uint64
	for _, dir := range lists.Union(nil, dirs...) {
		var stat unix.Stat_t
		if err := unix.Stat(dir, &stat); err != nil {
			if ignoreUnreadable(err) == nil {
				continue
			}
			return disks, fmt.Errorf("%s: %w", dir, err)
		}
		if i := slices.Index(devices, stat.Dev); i >= 0 {
			disks[i].Dirs = append(disks[i].Dirs, dir)
			continue
		}
		space, err := diskspace.Of(dir)
		if err != nil {
			return disks, err
		}
		if space.IsLow() {
			devices = append(devices, stat.Dev)
			disks = append(disks, Disk{space, []string{dir}})
		}
	}
	return disks, nil
}
