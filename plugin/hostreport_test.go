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

func newHostReport(version string) map[string]any {
	return map[string]any{"version": version, "certificates": []any{map[string]any{"name": "nginx", "serial": "0a:1b", "state": "served"}}}
}

func (f *fleetFixture) reportedVersion(name string) any {
	f.t.Helper()
	return f.read("host/" + name)["report"].(map[string]any)["version"]
}

// A report is stored before the response is sent, changes no other record, and disappears when its
// host is deleted or gets a new TPM.
func TestHostReportLifecycle(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("web")
		before := f.snapshot()
		for _, bad := range []map[string]any{nil, newHostReport("v1\n"), newHostReport(strings.Repeat("v", 5000)), {"version": "v1", "roles": "admin"}} {
			f.wantUserError(logical.UpdateOperation, "host/web/report", bad)
		}
		f.wantUserError(logical.UpdateOperation, "host/nobody/report", newHostReport("v1"))
		f.write("host/web/report", newHostReport("v1"))
		f.write("host/web/report", newHostReport("v2"))
		after := f.snapshot()
		delete(after, reportPrefix+"web")
		if !maps.Equal(before, after) || f.reportedVersion("web") != "v2" {
			t.Errorf("report %v, records %v", f.read("host/web")["report"], f.storedKeys())
		}
		f.write("host/web/quarantine", nil)
		f.wantUserError(logical.UpdateOperation, "host/web/report", newHostReport("v3"))
		f.write("host/web/enable", nil)
		f.mustLogin(tpm, loginAs(methodAllowList))
		f.write("host/web/replace", map[string]any{"tpm_ids": tpmIDOf(t, f.newTPM())})
		if f.reportedVersion("web") != nil {
			t.Error("the report of the previous TPM is still shown")
		}
		f.mustRequest(logical.DeleteOperation, "host/web", nil)
		if slices.Contains(f.storedKeys(), reportPrefix+"web") {
			t.Error("the report outlives its host")
		}
	})
}

// A renamed host keeps its state and its pinned AK, and no record remains under the old name.
func TestRenamePreservesHostRecords(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("web")
		f.newEnrolledTPM("mail")
		f.write("host/web/report", newHostReport("v1"))
		f.write("host/web/quarantine", nil)
		pinned := f.read("host/web")["ak_name"]
		for _, invalid := range []string{"mail", "web", "Db", ""} {
			f.wantUserError(logical.UpdateOperation, "host/web/rename", map[string]any{"to": invalid})
		}
		f.wantUserError(logical.UpdateOperation, "host/nobody/rename", map[string]any{"to": "db"})
		f.write("host/web/rename", map[string]any{"to": "db"})
		f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleHostDisabled)
		f.write("host/db/enable", nil)
		f.mustLogin(tpm, loginAs(methodAllowList))
		if f.read("host/db")["ak_name"] != pinned || f.reportedVersion("db") != "v1" {
			t.Errorf("%v", f.read("host/db"))
		}
		for key, value := range f.snapshot() {
			if strings.Contains(key+"/", "/web/") || strings.Contains(value, `"web"`) || strings.HasPrefix(key, tombstonePrefix) {
				t.Errorf("left: %s %s", key, value)
			}
		}
	})
}
