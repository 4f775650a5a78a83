// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// Each row is something that somebody does to a fleet in which all is well, and what an
// audit says of it.
func TestAudit(t *testing.T) {
	made, f := open(t)
	web, db := made.Enrol("web", "nginx", "web.example.test", "www.example.test"), made.Enrol("db", "nginx", "db.example.test", "www.example.test")
	web.LogIn()
	db.LogIn()
	found := func() string {
		t.Helper()
		a, err := Audit(f, func(name string) bool { return name == "www.example.test" }), f.Err()
		must.OK(t, err)
		var text strings.Builder
		for _, one := range a.Findings {
			text.WriteString(string(one.Kind) + ": " + one.Text + "\n")
		}
		return text.String()
	}
	policy := func(name, path string) func() {
		return func() {
			made.Write("sys/policies/acl/"+name, map[string]any{"policy": `path "` + path + `" { capabilities = ["create", "update"] }`})
		}
	}
	gone := func(path string) func() { return func() { made.Delete(path) } }
	host := func(policies string) func() {
		return func() { made.Write(fleettest.Auth+"/role/"+fleettest.Role, map[string]any{"token_policies": policies}) }
	}
	if text := found(); text != "" {
		t.Fatalf("all is well, and it says\n%s", text)
	}
	own := made.Read("sys/policies/acl/omen-host-web")["policy"]
	for _, row := range []struct {
		what     string
		do, undo func()
		want     string
	}{
		{"another's role in a host's policy", policy("omen-host-web", "pki_int/sign/db.nginx"),
			func() { made.Write("sys/policies/acl/omen-host-web", map[string]any{"policy": own}) }, "names: web can get certificates with names of db: pki_int/sign/db.nginx"},
		{"a policy of all hosts", func() { policy("all", "pki_int/issuer/+/sign/*")(); host("all")() },
			func() { host("")(); gone("sys/policies/acl/all")() }, "names: web can get certificates with names of db: pki_int/issuer/"},
		{"a pipeline's policy", policy("ci", "pki_int/sign-verbatim"), gone("sys/policies/acl/ci"), "names: the policy ci can get certificates with names of every host: pki_int/sign-verbatim"},
		{"who may write records", policy("helpdesk", "auth/tpm/host/*"), gone("sys/policies/acl/helpdesk"), "names: the policy helpdesk can get certificates with names of db, web: auth/tpm/host/db"},
		{"a role of nobody's", func() {
			made.PKIRole(fleettest.PKI, "any", []string{"example.test"}, map[string]any{"allow_subdomains": true})
			policy("ci", "pki_int/issue/any")()
		}, func() { gone("pki_int/roles/any")(); gone("sys/policies/acl/ci")() }, "names: the policy ci can get certificates with names of db, web: pki_int/issue/any"},
		{"one name twice", func() { made.PKIRole(fleettest.PKI, "web.apache", []string{"db.example.test"}, nil) }, gone("pki_int/roles/web.apache"),
			"names: db and web may both have db.example.test, for a server"},
		{"a wide role", func() {
			made.PKIRole(fleettest.Clients, "web.client", []string{"web.example.test"}, map[string]any{"allow_subdomains": true})
		},
			gone(fleettest.Clients + "/roles/web.client"), "wide: " + fleettest.Clients + "/roles/web.client signs every name below web.example.test"},
		{"a group's policy", func() {
			policy("ops", "pki_int/root/sign-intermediate")()
			made.Write("identity/group/name/ops", map[string]any{"policies": "ops", "member_entity_ids": made.Entity(db)})
		}, func() { gone("identity/group/name/ops")(); gone("sys/policies/acl/ops")() }, "names: db can get certificates with names of every host: pki_int/root/sign-intermediate"},
		{"ACME", func() {
			made.Write(fleettest.PKI+"/config/cluster", map[string]any{"path": "https://127.0.0.1:8200/v1/" + fleettest.PKI})
			made.Write(fleettest.PKI+"/config/acme", map[string]any{"enabled": true})
		}, func() { made.Write(fleettest.PKI+"/config/acme", map[string]any{"enabled": false}) }, "names: ACME is enabled in pki_int"},
		{"a shared identity", func() { made.Share(web, "alice") }, func() {}, "identity: web shares its identity with alice of auth/userpass"},
	} {
		row.do()
		if text := found(); !strings.Contains(text, row.want) {
			t.Errorf("%s: it says\n%snot %s", row.what, text, row.want)
		}
		row.undo()
	}
	policy("admin", "*")()
	if a, err := Audit(f, func(string) bool { return true }), f.Err(); err != nil || len(a.Findings) != 1 || len(a.Notes) != 2 {
		t.Errorf("%+v, %v", a, err)
	}
	policy("rotation", "pki_int/issuer/+/sign-self-issued")()
	want := "the policy rotation can name a successor of a root, which hosts then trust: pki_int/issuer/default/sign-self-issued"
	if a := Audit(f, func(string) bool { return true }); !slices.Contains(a.Notes, want) || len(a.Findings) != 2 {
		t.Errorf("%+v, %v", a, f.Err())
	}
}

func TestAuditOfAuthorities(t *testing.T) {
	_, f := open(t)
	a := &auditor{bao: f}
	now := time.Now()
	for after, want := range map[time.Duration]int{0: 0, 87600*time.Hour - 40*24*time.Hour: 2, 90000 * time.Hour: 2} {
		a.found.Findings = nil
		a.checkCAs(now.Add(after))
		if len(a.found.Findings) != want {
			t.Errorf("after %s: %+v", after, a.found)
		}
	}
}
