// SPDX-License-Identifier: Apache-2.0

package backupstate

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
)

func TestStateOfJob(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	systemd := systemdtest.Start(t)
	now := time.Now()
	daysAgo := func(days int) uint64 { return uint64(now.AddDate(0, 0, -days).UnixMicro()) }
	type properties = systemdtest.Properties
	type ages = map[string]int
	daily := properties{"ActiveState": "active", "ActiveEnterTimestamp": daysAgo(100), "LastTriggerUSec": daysAgo(0), "NextElapseUSecRealtime": daysAgo(-1)}
	weekly := properties{"ActiveState": "active", "LastTriggerUSec": daysAgo(6), "NextElapseUSecRealtime": daysAgo(-1)}
	for name, tc := range map[string]struct {
		timer   properties
		unit    string
		files   ages
		wantJob string
	}{
		"last night's backup":     {daily, "inactive", ages{"a.zip": 9, "b.zip": 1}, "on"},
		"only snapshots":          {daily, "inactive", ages{"a.snap": 1}, "on"},
		"failed":                  {daily, "failed", ages{"a.zip": 1}, "on failed"},
		"three days old":          {daily, "inactive", ages{"a.zip": 3, "incomplete": 0}, "on overdue"},
		"a wrong clock's backup":  {daily, "inactive", ages{"a.zip": 3, "b.zip": -400}, "on overdue"},
		"catching up after boot":  {daily, "activating", ages{"a.zip": 3}, "on"},
		"moved away":              {daily, "inactive", ages{"a.zip": 30, movedMarker: 1}, "on"},
		"weekly":                  {weekly, "inactive", ages{"a.zip": 6}, "on"},
		"weekly, and missed":      {weekly, "inactive", ages{"a.zip": 13}, "on overdue"},
		"enabled, but stopped":    {properties{"UnitFileState": "enabled"}, "inactive", ages{"a.zip": 3}, "on overdue"},
		"turned off":              {properties{"ActiveState": "inactive"}, "failed", ages{"a.zip": 3}, ""},
		"before the first night":  {properties{"ActiveState": "active", "ActiveEnterTimestamp": daysAgo(0)}, "inactive", nil, "on"},
		"never run, but long due": {daily, "inactive", nil, "on overdue"},
	} {
		root := t.TempDir()
		for file, days := range tc.files {
			path := filepath.Join(root, "backups", file)
			must.OK(t, os.MkdirAll(filepath.Dir(path), 0o700))
			must.OK(t, os.WriteFile(path, nil, 0o600))
			must.OK(t, os.Chtimes(path, time.Time{}, now.AddDate(0, 0, -days)))
		}
		timer := properties{"ActiveState": "inactive", "UnitFileState": "", "ActiveEnterTimestamp": uint64(0), "LastTriggerUSec": uint64(0), "NextElapseUSecRealtime": uint64(0)}
		maps.Copy(timer, tc.timer)
		systemd.SetUnit(Timer, timer)
		systemd.SetUnit(Unit, properties{"ActiveState": tc.unit, "WorkingDirectory": "/backups"})
		job := must.Get(Inspect(t.Context(), root, now))(t)
		for word, got := range map[string]bool{"on": job.IsOn, "failed": job.HasFailed, "overdue": job.IsOverdue} {
			if got != slices.Contains(strings.Fields(tc.wantJob), word) {
				t.Errorf("%s: got %+v, want %q", name, job, tc.wantJob)
			}
		}
	}
}
