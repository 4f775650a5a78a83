// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/shared/restoregap"
)

func TestSyncKeepsOnlyWhatARestoreHasLost(t *testing.T) {
	ago := func(hours int) time.Time { return time.Now().Add(-time.Duration(hours) * time.Hour) }
	// The backup is from six hours ago, and was restored two hours ago.
	restore := func(f *fixture) {
		f.metadata = map[string]string{restoregap.Metadata: restoregap.Format(restoregap.Gap{From: ago(6).Unix(), To: ago(2).Unix()})}
	}
	laterRestore := func(f *fixture) {
		f.metadata[restoregap.Metadata] += "," + restoregap.Format(restoregap.Gap{From: ago(1).Unix(), To: ago(0).Unix() - 60})
	}
	at := func(emptyPath, value string, hours int) func(*fixture) {
		return func(f *fixture) {
			f.otherPath = emptyPath
			serve("psk", value, time.Duration(hours)*time.Hour)(f)
			f.otherPath = ""
		}
	}
	own := func(value string, hours int) func(*fixture) { return at("/shared/", value, hours) }
	shared := func(value string, hours int) func(*fixture) { return at("/hosts/", value, hours) }
	deleted := func(hours int) func(*fixture) {
		return respond(http.StatusNotFound, fmt.Sprintf(`{"data": {"metadata": {"version": 1, "deletion_time": %q}}}`, ago(hours).Format(time.RFC3339Nano)))
	}
	absent := respond(http.StatusNotFound, `{"errors": []}`)
	denied := respond(http.StatusForbidden, `{"errors": ["1 error occurred:\n\t* permission denied\n\n"]}`)
	quarantine := func(f *fixture) { f.RevokeAll("quarantined") }
	inMount := func(f *fixture) { f.mountUUID = "a" }
	for name, tc := range map[string]struct {
		changes    changes
		want       string
		onlyCopyOf report.SecretSource
	}{
		"absent":                        {changes{own("held", 4), restore, absent, absent}, "held", report.OwnSecret},
		"denied":                        {changes{shared("held", 4), restore, denied}, "held", report.SharedSecret},
		"deleted before the backup":     {changes{own("held", 4), restore, deleted(8)}, "held", report.OwnSecret},
		"an older value":                {changes{own("held", 4), restore, own("older", 8)}, "held", report.OwnSecret},
		"an older shared value":         {changes{own("held", 4), restore, shared("other", 8)}, "held", report.OwnSecret},
		"a new shared value":            {changes{own("held", 4), restore, shared("other", 0)}, "held", report.OwnSecret},
		"an older own value":            {changes{shared("held", 4), restore, own("other", 8)}, "held", report.SharedSecret},
		"an outage":                     {changes{own("held", 4), restore, absent, respond(http.StatusServiceUnavailable, "")}, "held", report.OwnSecret},
		"two restores":                  {changes{own("held", 4), restore, laterRestore, denied}, "held", report.OwnSecret},
		"stored again":                  {changes{own("held", 4), restore, absent, own("next", 0)}, "next", ""},
		"stored again, then withdrawn":  {changes{own("held", 4), restore, absent, own("next", 0), denied}, "", ""},
		"a new own value":               {changes{shared("held", 4), restore, own("next", 0)}, "next", ""},
		"deleted since the restore":     {changes{own("held", 4), restore, absent, deleted(0)}, "", ""},
		"quarantined":                   {changes{own("held", 4), restore, absent, quarantine, absent}, "", ""},
		"withdrawn without a restore":   {changes{own("held", 4), denied}, "", ""},
		"in the backup, and withdrawn":  {changes{own("held", 8), restore, denied}, "", ""},
		"after the restore, and absent": {changes{own("held", 1), restore, absent}, "", ""},
	} {
		f := append(changes{inMount}, tc.changes...).newFixture(t)
		status := f.Status(f.state)[0]
		if f.value() != tc.want || status.OnlyCopyOf() != tc.onlyCopyOf || (status.Failure != nil) != (tc.onlyCopyOf != "") {
			t.Errorf("%s: got %q, the only copy of %q, and the failure %+v", name, f.value(), status.OnlyCopyOf(), status.Failure)
		}
	}
}
