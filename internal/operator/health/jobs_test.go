// SPDX-License-Identifier: Apache-2.0

package health

import (
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/diskspace"

	"funlab.casa/omen/internal/operator/jobs"
	"funlab.casa/omen/internal/operator/snapshot"
)

func TestGapsAreNotes(t *testing.T) {
	f := newFixture(t)
	before := len(Assess(f.Snapshot, f.file).Findings)
	f.Gaps.Value = jobs.Gaps{Alert: true, Copy: true, Heartbeat: true, AutoUnseal: true}
	if r := Assess(f.Snapshot, f.file); !r.OK || r.Healthy != 1 || len(r.Findings) != before+4 {
		t.Errorf("got %+v, want a healthy report with four more findings", r)
	}
}

func TestRisksAreFindings(t *testing.T) {
	for want, risks := range map[string]jobs.Risks{
		"Only 39.0 MB of 8000.0 MB are free on the disk of /data": {LowDisks: []jobs.Disk{{Space: diskspace.Space{Free: 39e6, Total: 8e9}, Dirs: []string{"/data"}}}},
		"The backup is overdue":                                   {IsBackupOverdue: true},
		"could not send its test alert":                           {HasFailedTest: true},
		"could not send its last heartbeat":                       {IsHeartbeatLost: true},
	} {
		f := newFixture(t)
		f.Risks.Value = risks
		if r := Assess(f.Snapshot, f.file); r.OK || !hasMessage(r, want) {
			t.Errorf("got %+v, want %q", r, want)
		}
	}
}

func hasMessage(r *Report, text string) bool {
	return slices.ContainsFunc(r.Findings, func(f *Finding) bool { return strings.Contains(f.Message, text) })
}

func TestBackupOfKeylimesMachine(t *testing.T) {
	stored := section([]string{"other", "abc"})
	denied := snapshot.Section[[]string]{Err: &api.ResponseError{StatusCode: http.StatusForbidden, Errors: []string{"permission denied"}}}
	saved := report.Backup{State: report.BackupSaved, KeyID: "abc"}
	for _, tc := range []struct {
		backup report.Backup
		keys   snapshot.Section[[]string]
		want   string
		wantOK bool
	}{
		{saved, stored, "", true},
		{report.Backup{State: report.BackupOff}, stored, "have no backup", true},
		{report.Backup{State: report.BackupSaved, KeyID: "abc", HasFailedTest: true}, stored, "could not send its test alert", false},
		{report.Backup{State: report.BackupFailed, KeyID: "abc"}, stored, "has failed", false},
		{report.Backup{State: report.BackupOverdue, KeyID: "abc"}, stored, "is overdue", false},
		{report.Backup{State: report.BackupUnknown}, stored, "cannot tell", false},
		{report.Backup{State: report.BackupSaved, KeyID: "abc", HasLowSpace: true}, stored, "less than 1 GB", false},
		{saved, section([]string{"other"}), "no longer has the key", false},
		{saved, denied, "may not check", true},
		{saved, snapshot.Section[[]string]{Err: errors.New("HTTP 500")}, "Cannot check", false},
	} {
		f := newFixture(t)
		before := len(Assess(f.Snapshot, f.file).Findings)
		f.Hosts[0].Report.Backup = &tc.backup
		f.BackupKeys = tc.keys
		r := Assess(f.Snapshot, f.file)
		isAsWanted := len(r.Findings) == before
		if tc.want != "" {
			isAsWanted = len(r.Findings) == before+1 && hasMessage(r, tc.want)
		}
		if r.OK != tc.wantOK || !isAsWanted {
			t.Errorf("%+v: got %+v, want %q", tc.backup, r, tc.want)
		}
	}
}
