// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// TestHostShowsCertificatesAndBootChanges checks that "omen host" explains which boot measurements
// changed, and suggests the next command.
func TestHostShowsCertificatesAndBootChanges(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"secure_boot": "monitor"})
	web := f.Enrol("web", "nginx", "web.example.test")
	runOmen(t, "", "host", "web").expect(0, `(?m)^state +active, never logged in$`, `run "omen-agent renew" on the host`)
	web.Renew(fleettest.PKIPath, "web.nginx", "web.example.test")
	web.TPM.Reset()
	must.OK(t, web.TPM.Extend(0x000b, 4, make([]byte, 32)))
	web.Login()
	runOmen(t, "", "host", "web").expect(0, `(?m)^state +active, logged in \d+s ago`, string(web.ID), `(?m)^certificate +nginx: web.example.test \(server\)`,
		`(?m)^ +expires in 23h .*, serial number [0-9a-f:]+, issued$`, `(?m)^changed \d+s ago +the boot loader or the kernel .*PCR 4`)
	var got struct {
		Name  string
		Next  []string
		Boots []struct{ Moved []struct{ PCR int } }
	}
	runOmen(t, "", "host", "--output", "json", "web").decodeJSON(&got)
	if got.Name != "web" || len(got.Next) == 0 || len(got.Boots) != 1 || len(got.Boots[0].Moved) != 1 || got.Boots[0].Moved[0].PCR != 4 {
		t.Errorf("%+v", got)
	}
	runOmen(t, "", "host", "nobody").expect(1, "host nobody does not exist", `hint: run "omen hosts" to list the hosts`)
}

// A script that reads only the JSON output must not mistake a failed read for a healthy host.
func TestHostReportsFailedReadAsFinding(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	document := f.StoreJoinDocument()
	serial := f.Enrol("web", "nginx", "web.example.test").Renew(fleettest.PKIPath, "web.nginx", "web.example.test")
	reportServed(f, "web", document, "nginx", serial)
	reportsFailedRead := func() bool {
		var got struct{ Findings []health.Finding }
		runOmen(t, "", "host", "--json", "web").decodeJSON(&got)
		return slices.ContainsFunc(got.Findings, func(finding health.Finding) bool {
			return finding.Level == health.NotChecked && strings.Contains(finding.Message, "may not read")
		})
	}
	if reportsFailedRead() {
		t.Error("a finding reports a failed read, although the token may read everything")
	}

	f.Write("sys/policies/acl/no-policies", map[string]any{"policy": `path "*" { capabilities = ["read", "list"] }
		path "sys/policies/*" { capabilities = ["deny"] }`})
	setenv(t, "BAO_TOKEN", f.CreateToken("no-policies"))
	if !reportsFailedRead() {
		t.Error("no finding reports that the token may not read the policies")
	}
}
