// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"slices"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/fleettest"
)

// TestQuarantineContinuesAfterErrors checks that "omen quarantine" blocks every host that it can,
// and then reports the steps that failed.
func TestQuarantineContinuesAfterErrors(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	web := f.Enrol("web", "nginx", "web.example.test")
	db := f.Enrol("db", "nginx", "db.example.test")
	serial := web.Renew(fleettest.PKIPath, "web.nginx", "web.example.test")
	const all = ` { capabilities = ["create", "read", "update", "list"] } `
	f.Write("sys/policies/acl/night", map[string]any{"policy": `path "auth/tpm/*"` + all + `path "pki_int/*"` + all})
	setenv(t, "BAO_TOKEN", f.CreateToken("night"))
	runOmen(t, "", "quarantine", "web", "--revoke", "-y").expect(3,
		"  done: block logins by web", "not done: block the tokens that web already has", "identity/lookup/entity", "revoked: .*"+serial)
	runOmen(t, "", "quarantine", "bd", "db", "-y").expect(1, "  done: block logins by db", "host bd does not exist")
	for _, h := range []*fleettest.Host{web, db} {
		if _, rule := h.TryLogin(); rule != attest.RuleHostDisabled {
			t.Errorf("%s is refused by %q", h.Name, rule)
		}
	}
}

func TestCommandsAcceptHostPatterns(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	web1 := f.Enrol("web1", "nginx", "www.example.test")
	web2 := f.Enrol("web2", "nginx", "www.example.test")
	db := f.Enrol("db", "nginx", "db.example.test")
	web2.Login()
	shared := web1.Renew(fleettest.PKIPath, "web1.nginx", "www.example.test")
	runOmen(t, "", "quarantine", "web*", "--revoke", "-y").expect(0, "(?s)block logins by web2.*block the tokens that web1", "(?m)^revoked: .*"+shared)
	db.Login()
	runOmen(t, "", "enable", "web1", "web?", "-y").expect(0)
	web2.Login()
	runOmen(t, "", "remove", "mail*", "-y").expect(1, `host mail\* does not exist`)
	runOmen(t, "", "remove", "web*", "gone", "-y").expect(0, "note: host gone does not exist")
	if remaining := f.List(fleettest.AuthPath + "/host"); !slices.Equal(remaining, []string{"db"}) {
		t.Errorf("the remaining hosts are %q", remaining)
	}
}

func TestRemoveRevokesOnlyOnRequest(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	serials := map[string]string{}
	for _, name := range []string{"web", "db", "mail"} {
		serials[name] = f.Enrol(name, "nginx", name+".example.test").Renew(fleettest.PKIPath, name+".nginx", name+".example.test")
	}
	runOmen(t, "", "remove", "web", "--revoke").expect(2, "revoke the certificates of web", "hint: .*--yes")
	runOmen(t, "", "hosts", "web").expect(0, "active")
	runOmen(t, "", "remove", "web", "--revoke", "-y").expect(0, "(?m)^revoked: .*"+serials["web"], "(?m)^done$")
	runOmen(t, "", "remove", "db", "-y").expect(0, "note: the certificates stay valid", "delete db from fleet.toml")

	f.Patch(fleettest.PKIPath+"/roles/mail.nginx", map[string]any{"no_store": true})
	runOmen(t, "", "remove", "mail", "--revoke", "-y").expect(1, "not revoked: nginx", "nothing was removed")
	runOmen(t, "", "hosts", "mail").expect(0, "quarantined")
	if remaining := f.List(fleettest.AuthPath + "/host"); !slices.Equal(remaining, []string{"mail"}) {
		t.Errorf("the remaining hosts are %q", remaining)
	}
	if revoked := f.RevokedSerials(fleettest.PKIPath); !slices.Contains(revoked, serials["web"]) || slices.Contains(revoked, serials["db"]) {
		t.Errorf("of %q, these are revoked: %q", serials, revoked)
	}
}
