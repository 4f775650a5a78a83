// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// Each case introduces one misconfiguration into a healthy fleet, and checks the resulting finding.
func TestAuditReportsMisconfigurations(t *testing.T) {
	f, bao := newTestFleet(t)
	web := f.Enrol("web", "nginx", "web.example.test", "www.example.test")
	db := f.Enrol("db", "nginx", "db.example.test", "www.example.test")
	web.Login()
	db.Login()
	runAudit := func() string {
		t.Helper()
		a := Run(bao, func(name string) bool { return name == "www.example.test" })
		must.OK(t, bao.Err())
		var text strings.Builder
		for _, finding := range a.Findings {
			text.WriteString(string(finding.Kind) + ": " + finding.Text + "\n")
		}
		return text.String()
	}
	writePolicy := func(name, path string) func() {
		return func() {
			f.Write("sys/policies/acl/"+name, map[string]any{"policy": `path "` + path + `" { capabilities = ["create", "update"] }`})
		}
	}
	deletePath := func(path string) func() { return func() { f.Delete(path) } }
	setRolePolicies := func(policies string) func() {
		return func() {
			f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"token_policies": policies})
		}
	}
	if text := runAudit(); text != "" {
		t.Fatalf("findings for a healthy fleet:\n%s", text)
	}
	originalPolicy := f.Read("sys/policies/acl/omen-host-web")["policy"]
	for _, tc := range []struct {
		name         string
		mutate, undo func()
		want         string
	}{
		{"other host's role in a host policy", writePolicy("omen-host-web", "pki_int/sign/db.nginx"),
			func() { f.Write("sys/policies/acl/omen-host-web", map[string]any{"policy": originalPolicy}) }, "names: web can get certificates with the names of db through pki_int/sign/db.nginx"},
		{"policy shared by all hosts", func() {
			writePolicy("all", "pki_int/issuer/+/sign/*")()
			setRolePolicies("all")()
		},
			func() {
				setRolePolicies("")()
				deletePath("sys/policies/acl/all")()
			}, "names: web can get certificates with the names of db through pki_int/issuer/"},
		{"a pipeline's policy", writePolicy("ci", "pki_int/sign-verbatim"), deletePath("sys/policies/acl/ci"), "names: the policy ci can get certificates with the names of every host through pki_int/sign-verbatim"},
		{"policy that writes host records", writePolicy("helpdesk", "auth/tpm/host/*"), deletePath("sys/policies/acl/helpdesk"), "names: the policy helpdesk can get certificates with the names of db, web through auth/tpm/host/db"},
		{"role that belongs to no host", func() {
			f.WritePKIRole(fleettest.PKIPath, "any", []string{"example.test"}, map[string]any{"allow_subdomains": true})
			writePolicy("ci", "pki_int/issue/any")()
		}, func() {
			deletePath("pki_int/roles/any")()
			deletePath("sys/policies/acl/ci")()
		}, "names: the policy ci can get certificates with the names of db, web through pki_int/issue/any"},
		{"same name on two hosts", func() { f.WritePKIRole(fleettest.PKIPath, "web.apache", []string{"db.example.test"}, nil) }, deletePath("pki_int/roles/web.apache"),
			"names: db and web can both request the name db.example.test in a server certificate"},
		{"role that allows subdomains", func() {
			f.WritePKIRole(fleettest.ClientsPKIPath, "web.client", []string{"web.example.test"}, map[string]any{"allow_subdomains": true})
		},
			deletePath(fleettest.ClientsPKIPath + "/roles/web.client"), "wide: " + fleettest.ClientsPKIPath + "/roles/web.client signs every name below web.example.test"},
		{"a group's policy", func() {
			writePolicy("ops", "pki_int/root/sign-intermediate")()
			f.Write("identity/group/name/ops", map[string]any{"policies": "ops", "member_entity_ids": f.EntityID(db)})
		}, func() {
			deletePath("identity/group/name/ops")()
			deletePath("sys/policies/acl/ops")()
		}, "names: db can get certificates with the names of every host through pki_int/root/sign-intermediate"},
		{"ACME", func() {
			f.Write(fleettest.PKIPath+"/config/cluster", map[string]any{"path": "https://127.0.0.1:8200/v1/" + fleettest.PKIPath})
			f.Write(fleettest.PKIPath+"/config/acme", map[string]any{"enabled": true})
		}, func() { f.Write(fleettest.PKIPath+"/config/acme", map[string]any{"enabled": false}) }, "names: ACME is enabled in pki_int"},
		{"a shared identity", func() { f.ShareEntity(web, "alice") }, func() {}, "identity: web shares its identity with alice of auth/userpass"},
	} {
		tc.mutate()
		if text := runAudit(); !strings.Contains(text, tc.want) {
			t.Errorf("%s: got\n%swant %s", tc.name, text, tc.want)
		}
		tc.undo()
	}
	writePolicy("admin", "*")()
	a := Run(bao, func(string) bool { return true })
	if err := bao.Err(); err != nil || len(a.Findings) != 1 || len(a.Notes) != 2 {
		t.Errorf("%+v, %v", a, err)
	}
	writePolicy("rotation", "pki_int/issuer/+/sign-self-issued")()
	want := "the policy rotation can cross-sign a new root CA, which hosts would then trust, through pki_int/issuer/default/sign-self-issued"
	if a := Run(bao, func(string) bool { return true }); !slices.Contains(a.Notes, want) || len(a.Findings) != 2 {
		t.Errorf("%+v, %v", a, bao.Err())
	}
}

func TestAuditReportsExpiringCAs(t *testing.T) {
	_, bao := newTestFleet(t)
	a := &auditor{bao: bao}
	now := time.Now()
	for elapsed, want := range map[time.Duration]int{0: 0, 87600*time.Hour - 40*24*time.Hour: 2, 90000 * time.Hour: 2} {
		a.result.Findings = nil
		a.checkCAs(now.Add(elapsed))
		if len(a.result.Findings) != want {
			t.Errorf("after %s: %+v", elapsed, a.result)
		}
	}
}
