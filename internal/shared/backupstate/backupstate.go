// SPDX-License-Identifier: Apache-2.0

// Package backupstate finds out how a machine's nightly backup is doing. omen uses it for its own machine, and
// omen-agent for the machine of Keylime's servers, which has no fleet check. Start with [Inspect].
package backupstate

import (
	"cmp"
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/safefs"
)

// The units of the backup, and of the OpenBao that it saves.
const (
	Unit        = "omen-backup.service"
	Timer       = "omen-backup.timer"
	OpenBaoUnit = "openbao.service"
)

// SettingsFile turns the archive of the machine's files on. Without it, the job saves only a snapshot.
const SettingsFile = "/etc/omen/backup.json"

// Settings is the content of [SettingsFile].
type Settings struct {
	Version    int    `json:"version"`
	KeyID      string `json:"key_id"`
	Recipient  string `json:"recipient"`         // age's public key
	Machine    string `json:"machine,omitempty"` // the only name under which the key's record accepts an archive
	HasOpenBao bool   `json:"has_openbao"`
}

// ReadSettings reads [SettingsFile] below root.
func ReadSettings(root string) (settings Settings, err error) {
	text, err := safefs.ReadFile(filepath.Join(root, SettingsFile), 1<<20)
	if err != nil {
		return settings, err
	}
	if err := json.Unmarshal(text, &settings); err != nil {
		return settings, fmt.Errorf("%s: %w", SettingsFile, err)
	}
	return settings, nil
}

// failedTestFile exists from a restore whose test of the alert, the backup or the heartbeat has failed, until
// "omen-setup protect" passes. omen-setup writes and deletes it.
const failedTestFile = "/var/lib/omen-status/restore-test-failed"

// HasFailedTest reports whether the machine below root was restored, and is not known to be protected.
func HasFailedTest(root string) bool {
	_, err := os.Stat(filepath.Join(root, failedTestFile))
	return err == nil
}

// A Job is the state of the nightly backup. It is zero if the timer is off.
type Job struct {
	IsOn      bool
	HasFailed bool   // at its last run
	IsOverdue bool   // no backup was saved for a day longer than the timer's interval
	Dir       string // has the backups; empty if a site's own unit does not name it
}

// Inspect asks systemd about the job, and looks at its files below root.
func Inspect(ctx context.Context, root string, now time.Time) (Job, error) {
	states, err := service.States(ctx, []string{Unit, Timer})
	if err != nil || len(states) == 0 {
		return Job{}, err
	}
	unit, timer := states[0], states[1]
	if !timer.IsTurnedOn() {
		return Job{}, nil
	}
	job := Job{IsOn: true, HasFailed: unit.Active == "failed"}
	if !filepath.IsAbs(unit.WorkingDirectory) {
		return job, nil
	}
	job.Dir = filepath.Join(root, unit.WorkingDirectory)
	saved, err := lastSaved(job.Dir, now.Add(day))
	if errors.Is(err, fs.ErrNotExist) { // the job has never run
		saved = timer.Since
	} else if err != nil {
		return job, err
	}
	isRunning := unit.Active == "activating"
	job.IsOverdue = !isRunning && now.Sub(saved) > interval(timer)+day
	return job, nil
}

const day = 24 * time.Hour

// interval follows a site that runs the timer less often than daily.
func interval(timer service.State) time.Duration {
	if timer.NextTrigger.IsZero() {
		return day
	}
	return max(day, timer.NextTrigger.Sub(cmp.Or(timer.LastTrigger, timer.Since)))
}

// movedMarker stands for the newest backup whose files the site's copy program has moved away.
const movedMarker = ".moved"

// RecordMovedBackup keeps a backup that has left dir from counting as overdue.
func RecordMovedBackup(dir string) error {
	return safefs.WriteFile(filepath.Join(dir, movedMarker), nil, 0o600)
}

// lastSaved returns the time of the newest backup in dir, or that of dir itself if it has none. It ignores
// files from after limit, which a run with a wrong clock has saved.
func lastSaved(dir string, limit time.Time) (newest time.Time, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return newest, err
	}
	for _, entry := range entries {
		if !slices.Contains([]string{".zip", ".snap", movedMarker}, filepath.Ext(entry.Name())) {
			continue
		}
		info, err := entry.Info()
		if err != nil { // the job may have just deleted the file
			continue
		}
		if info.ModTime().After(newest) && info.ModTime().Before(limit) {
			newest = info.ModTime()
		}
	}
	if !newest.IsZero() {
		return newest, nil
	}
	info, err := os.Stat(dir)
	if err != nil {
		return newest, err
	}
	return info.ModTime(), nil
}
