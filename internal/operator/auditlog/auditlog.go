// SPDX-License-Identifier: Apache-2.0

// Package auditlog keeps OpenBao's audit log writable, whatever happens to /var/log. OpenBao serves nobody
// without that log, and never notices that its file was deleted or moved.
//
// [Keep] runs as root before each start of OpenBao, and after each run of limit-audit-log.sh.
package auditlog

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"regexp"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/safefs"
)

const (
	logDir  = "/var/log/openbao"
	logName = "audit.log"
	logFile = logDir + "/" + logName

	timerUnit = "omen-audit-log.timer"
)

// ownDevice matches the block of Omen's audit device. The site may have a device of its own with the same path.
var ownDevice = regexp.MustCompile(`(?m)^\s*audit\s+"file"\s+"omen"`)

// Keep repairs the log's directory, and makes OpenBao open a log again that was deleted or moved. It returns a
// sentence for each repair. It does nothing on a machine without Omen's audit log.
func Keep(ctx context.Context) (repairs []string, err error) {
	states, err := service.States(ctx, []string{backupstate.OpenBaoUnit, timerUnit})
	if err != nil || len(states) == 0 {
		return nil, err
	}
	openBao, timer := states[0], states[1]
	configText, err := safefs.ReadFile(backup.ServerConfigFile, 1<<20)
	if safefs.IgnoreNotExist(err) != nil {
		return nil, err
	}
	// A node of a cluster has the timer first, because it needs the directory as soon as any node has the device.
	isWanted := ownDevice.Match(configText) || timer.IsTurnedOn()
	if !isWanted || openBao.Load == "not-found" {
		return nil, nil
	}
	owner, err := account.ForRoot("/").Find(cmp.Or(openBao.User, "root"))
	if err != nil {
		return nil, fmt.Errorf("find OpenBao's user: %w", err)
	}
	// After a signal, OpenBao refuses every request until it can open the log. So the directory comes first.
	if repairs, err = repairDirectory(owner); err != nil {
		return repairs, err
	}
	isServing := openBao.Active == "active" && openBao.PID != 0 // SIGHUP would end an OpenBao that is starting
	if !isServing {
		return repairs, nil
	}
	config, _ := backup.ParseServerConfig(configText) // a rotated log must be closed during an edit of that file too
	lost, err := reopen(int(openBao.PID), config.AuditLogs)
	if lost != "" && !rotatedName.MatchString(filepath.Base(lost)) {
		repairs = append(repairs, "OpenBao was writing its audit log to "+lost+", and now opens "+logFile+" again")
	}
	return repairs, err
}
