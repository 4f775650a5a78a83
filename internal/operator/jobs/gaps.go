// SPDX-License-Identifier: Apache-2.0

package jobs

import (
	"context"
	"errors"
	"os"
	"regexp"
	"slices"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/notify"
	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/system/service"
)

// Gaps lists what a machine lacks before its site can be left alone.
type Gaps struct {
	Alert, Copy, Heartbeat, AutoUnseal bool
	// Changes is set if the backup's token may not look for changes.
	Changes bool
}

var (
	setupComment = regexp.MustCompile(`(?m)^# omen-setup has `)
	sealBlock    = regexp.MustCompile(`(?m)^\s*"?seal"?\s+"?\w`)
)

// FindGaps returns no gaps unless omen-setup has set up this machine, and this user can read its settings.
func FindGaps(ctx context.Context) (Gaps, error) {
	var machine backup.Machine
	config, _ := os.ReadFile(backup.ServerConfigFile) // most machines lack the file
	isFromSetup := setupComment.Match(config) || exists(backupstate.SettingsFile) || machine.HasKeylimeFromSetup()
	if !isFromSetup {
		return Gaps{}, nil
	}
	status, err := machine.ReadEnvironment(backup.StatusEnvironment)
	if err != nil {
		return Gaps{}, ignorePermission(err)
	}
	nightly, err := machine.ReadEnvironment(backup.BackupEnvironment)
	if err != nil {
		return Gaps{}, ignorePermission(err)
	}
	states, err := service.States(ctx, []string{autoUnsealUnit, statusTimer, backupTimer})
	if err != nil {
		return Gaps{}, err
	}
	isOn := func(unit string) bool {
		return slices.ContainsFunc(states, func(s service.State) bool { return s.Name == unit && s.IsTurnedOn() })
	}
	gaps := Gaps{
		Alert:   nightly["OMEN_ALERT"] == "",
		Copy:    nightly["OMEN_BACKUP_COPY"] == "" || !isOn(backupTimer),
		Changes: isOn(backupTimer) && machine.MayNotSeeChanges(),
	}
	runsOpenBao, err := machine.RunsOpenBao(ctx)
	if runsOpenBao {
		gaps.Alert = status["OMEN_ALERT"] == "" || !isOn(statusTimer)
		heartbeat := status[notify.HeartbeatVariable]
		isWatched := heartbeat != "" && isOn(statusTimer)
		gaps.Heartbeat = !isWatched && heartbeat != notify.NoHeartbeat
		unsealsItself := isOn(autoUnsealUnit) || sealBlock.Match(config)
		gaps.AutoUnseal = !unsealsItself
	}
	return gaps, err
}

func ignorePermission(err error) error {
	if errors.Is(err, os.ErrPermission) {
		return nil
	}
	return err
}
