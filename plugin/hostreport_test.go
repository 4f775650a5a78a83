// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
)

func aReport(version string) map[string]any {
	return map[string]any{"version": version, "certificates": []any{map[string]any{"name": "nginx", "serial": "0a:1b", "state": "served"}}}
}

func (f *fleet) reportedVersion(name string) any {
	f.t.Helper()
	return f.read("host/" + name)["report"].(map[string]any)["version"]
}

// A report is stored before it is answered, changes no other record, and goes with its host or board.
func TestHostReports(t *testing.T) {
	eachStorage(t, func(t *testing.T, f *fleet) {
		tpm := f.enrolled("web")
		before := f.content()
		for _, bad := range []map[string]any{nil, aReport("v1\n"), aReport(strings.Repeat("v", 5000)), {"version": "v1", "roles": "admin"}} {
			f.refuses(logical.UpdateOperation, "host/web/report", bad)
		}
		f.refuses(logical.UpdateOperation, "host/nobody/report", aReport("v1"))
		f.write("host/web/report", aReport("v1"))
		f.write("host/web/report", aReport("v2"))
		after := f.content()
		if delete(after, reportPrefix+"web"); !maps.Equal(before, after) || f.reportedVersion("web") != "v2" {
			t.Errorf("report %v, records %v", f.read("host/web")["report"], f.keys())
		}
		f.write("host/web/quarantine", nil)
		f.refuses(logical.UpdateOperation, "host/web/report", aReport("v3"))
		f.write("host/web/enable", nil)
		f.gets(tpm, to(byAllowList))
		if f.write("host/web/replace", map[string]any{"tpm_ids": idOf(t, f.tpm())}); f.reportedVersion("web") != nil {
			t.Error("the report of the old board is shown")
		}
		if f.must(logical.DeleteOperation, "host/web", nil); slices.Contains(f.keys(), reportPrefix+"web") {
			t.Error("the report outlives its host")
		}
	})
}

// A renamed host keeps its state and its pinned key, and nothing of it stays under the old name.
func TestRenamedHost(t *testing.T) {
	eachStorage(t, func(t *testing.T, f *fleet) {
		tpm := f.enrolled("web")
		f.enrolled("mail")
		f.write("host/web/report", aReport("v1"))
		f.write("host/web/quarantine", nil)
		pinned := f.read("host/web")["ak_name"]
		for _, taken := range []string{"mail", "web", "Db", ""} {
			f.refuses(logical.UpdateOperation, "host/web/rename", map[string]any{"to": taken})
		}
		f.refuses(logical.UpdateOperation, "host/nobody/rename", map[string]any{"to": "db"})
		f.write("host/web/rename", map[string]any{"to": "db"})
		f.fails(tpm, to(byAllowList), attest.RuleHostDisabled)
		f.write("host/db/enable", nil)
		if f.gets(tpm, to(byAllowList)); f.read("host/db")["ak_name"] != pinned || f.reportedVersion("db") != "v1" {
			t.Errorf("%v", f.read("host/db"))
		}
		for key, value := range f.content() {
			if strings.Contains(key+"/", "/web/") || strings.Contains(value, `"web"`) || strings.HasPrefix(key, tombstonePrefix) {
				t.Errorf("left: %s %s", key, value)
			}
		}
	})
}
