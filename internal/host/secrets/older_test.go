// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/must"
)

// serve returns a step in which OpenBao returns a value that was written age ago.
func serve(key, value string, age time.Duration) func(*fixture) {
	created := time.Now().Add(-age).Format(time.RFC3339Nano)
	return respond(http.StatusOK, fmt.Sprintf(`{"data": {"data": {%q: %q}, "metadata": {"created_time": %q}}}`, key, value, created))
}

func respond(status int, body string) func(*fixture) {
	return func(f *fixture) { f.Sync(f.t.Context(), f.newLogin(status, body)) }
}

func TestSyncKeepsValueIfItsPathReturnsAnOlderOne(t *testing.T) {
	newer := serve("psk", "newer", time.Hour)
	restored := serve("psk", "restored", 2*time.Hour)
	deleted := respond(http.StatusNotFound, `{"data": {"metadata": {"version": 2}}}`)
	writeNow := func(f *fixture) { serve("psk", "next", 0)(f) }
	restoreFiles := func(f *fixture) { must.Get(f.Restore(t.Context(), f, false))(t) }
	useOtherPath := func(f *fixture) {
		record := f.state.Secrets["wifi"]
		record.Path = "kv/shared/wifi"
		f.state.setRecord("wifi", record)
	}
	inMount := func(uuid string) func(*fixture) { return func(f *fixture) { f.mountUUID = uuid } }
	for name, tc := range map[string]struct {
		changes   changes
		want      string
		wantAlarm bool
	}{
		"same value":             {changes{newer, newer}, "newer", false},
		"older value":            {changes{newer, restored}, "newer", true},
		"older value twice":      {changes{newer, restored, restored}, "newer", true},
		"after an outage":        {changes{newer, respond(http.StatusServiceUnavailable, ""), restored}, "newer", true},
		"after an invalid value": {changes{newer, serve("a/b", "invalid", time.Minute), restored}, "newer", true},
		"before the unsealing":   {changes{newer, reboot, restored, restoreFiles}, "newer", true},
		"next write":             {changes{newer, restored, writeNow}, "next", false},
		"deletion":               {changes{newer, restored, deleted}, "", false},
		"after a deletion":       {changes{newer, deleted, restored}, "restored", false},
		"nothing to keep":        {changes{newer, deleteCopy, reboot, restored}, "restored", false},
		"another path":           {changes{newer, useOtherPath, restored}, "restored", false},
		"same mount":             {changes{inMount("a"), newer, restored}, "newer", true},
		"unidentified mount":     {changes{inMount("a"), newer, inMount(""), restored}, "newer", true},
		"another mount":          {changes{inMount("a"), newer, inMount("b"), restored}, "restored", false},
		"no recorded time":       {changes{restored}, "restored", false},
		"value without a time":   {changes{newer, respond(http.StatusOK, `{"data": {"data": {"psk": "next"}}}`)}, "next", false},
		"clock that was ahead":   {changes{serve("psk", "newer", -24*time.Hour), writeNow}, "next", false},
	} {
		f := tc.changes.newFixture(t)
		status := f.Status(f.state)[0]
		if f.value() != tc.want || (status.State == report.SecretFailed) != tc.wantAlarm {
			t.Errorf("%s: got %q with the failure %+v", name, f.value(), status.Failure)
		}
	}
}
