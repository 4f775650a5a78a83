// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/fleettest"
)

// releasedOnCallPolicy is the policy omen-on-call as v0.2.0 printed it, for one PKI mount.
const releasedOnCallPolicy = `
path "auth/tpm/host/+" { capabilities = ["read", "list"] }
path "auth/tpm/hosts/detailed" { capabilities = ["read", "list"] }
path "auth/tpm/verdict/+" { capabilities = ["read", "list"] }
path "auth/tpm/statistics" { capabilities = ["read", "list"] }
path "auth/tpm/pending" { capabilities = ["read", "list"] }
path "pki_int/roles/*" { capabilities = ["read", "list"] }
path "pki_int/certs/*" { capabilities = ["read", "list"] }
path "pki_int/crl/rotate" { capabilities = ["read", "list"] }
path "auth/tpm/host/+/quarantine" { capabilities = ["update"] }
path "auth/tpm/host/+/enable" { capabilities = ["update"] }
path "pki_int/revoke" { capabilities = ["update"] }
path "identity/lookup/entity" { capabilities = ["update"] }
path "identity/entity/id/+" { capabilities = ["update"], allowed_parameters = { "disabled" = [] } }
`

const webSignPath = fleettest.PKIPath + "/sign/web.nginx"

// newOnCallFleet returns a fleet that has the policies of "omen init --policies" and one host.
func newOnCallFleet(t *testing.T) (*fleettest.Fleet, *fleettest.Host) {
	t.Helper()
	f := newFleet(t)
	f.StoreJoinDocument()
	storePolicies(t, f)
	return f, f.Enrol("web", "nginx", "web.example.test")
}

func TestOnCallPolicyCannotChangeIdentities(t *testing.T) {
	t.Parallel()
	f, _ := newOnCallFleet(t)
	setenv(t, "BAO_TOKEN", f.CreateToken("omen-on-call"))
	for name, disabled := range map[string]bool{"administrator": false, "former-administrator": true} {
		id := f.Write("identity/entity", map[string]any{"name": name, "disabled": disabled})["id"]
		for _, change := range []openbao.Change{
			openbao.Write(fmt.Sprint("identity/entity/id/", id), openbao.Fields{"disabled": !disabled}),
			openbao.Write("identity/entity/name/"+name, openbao.Fields{"disabled": !disabled}),
			openbao.Write("identity/lookup/entity", openbao.Fields{"name": name}),
			openbao.Write("identity/lookup/entity", openbao.Fields{"alias_name": name, "alias_mount_accessor": f.Read("sys/" + fleettest.AuthPath)["accessor"]}),
		} {
			bao := connect(t)
			bao.Apply(change)
			if !openbao.IsDenied(bao.Err()) {
				t.Errorf("%s: %v", change, bao.Err())
			}
		}
	}
}

func TestOnCallQuarantineWarnsAboutTokens(t *testing.T) {
	t.Parallel()
	f, web := newOnCallFleet(t)
	f.Enrol("new", "nginx", "new.example.test")
	serial := web.Renew(fleettest.PKIPath, "web.nginx", "web.example.test")
	token := web.Login()
	setenv(t, "BAO_TOKEN", onCallTokenWithoutPolicyAccess(f))

	runOmen(t, "", "quarantine", "web", "-y").expect(0, "^done\n  block logins by web\nnote: tokens that web already has remain valid for up to 15 minutes",
		"cannot tell which secrets web may have copied")
	wantRejected(t, web, attest.RuleHostDisabled)
	if !f.CanWrite(token, webSignPath) {
		t.Error("the token is refused, so the note is wrong")
	}
	runOmen(t, "", "quarantine", "web", "--revoke", "-y").expect(10, "(?m)^revoked: .*"+serial, `not revoked: any certificate that web gets with a token .* again after \d{4}-`)
	if !slices.Contains(f.RevokedSerials(fleettest.PKIPath), serial) {
		t.Error("the certificate is not revoked")
	}
	runOmen(t, "", "quarantine", "new", "--revoke", "-y").expect(0, "found no valid certificate", "not checked: whether new may use")
	runOmen(t, "", "enable", "web", "-y").expect(0)
	web.Login()
}

func TestFailedEnableKeepsQuarantine(t *testing.T) {
	t.Parallel()
	f, web := newOnCallFleet(t)
	db := f.Enrol("db", "nginx", "db.example.test")
	web.Login()
	runOmen(t, "", "quarantine", "web", "db", "-y").expect(0, "block the tokens that web already has")

	setenv(t, "BAO_TOKEN", f.CreateToken("omen-on-call"))
	runOmen(t, "", "enable", "web", "db", "-y").expect(3, "not done: allow logins by web", "  done: allow logins by db", "hint: log in with the policy omen-operator")
	runOmen(t, "", "hosts", "--problems").expect(10, "web +The host is quarantined")
	db.Login()

	setenv(t, "BAO_TOKEN", f.CreateToken("omen-operator"))
	f.ShareEntity(db, "ada")
	f.Write("identity/entity/id/"+f.EntityID(db), map[string]any{"disabled": true})
	runOmen(t, "", "enable", "web", "db", "-y").expect(1, "  done: allow logins by web", "not done: allow logins by db", "db shares the disabled identity")
	web.Login()
}

func TestReleasedOnCallPolicyStillWorks(t *testing.T) {
	t.Parallel()
	f, web := newOnCallFleet(t)
	f.Write("sys/policies/acl/omen-on-call", map[string]any{"policy": releasedOnCallPolicy})
	web.Renew(fleettest.PKIPath, "web.nginx", "web.example.test")
	token := web.Login()
	setenv(t, "BAO_TOKEN", f.CreateToken("omen-on-call"))
	for _, args := range [][]string{{"hosts"}, {"hosts", "--problems"}, {"host", "web"}, {"pending"}} {
		runOmen(t, "", args...).expect(0)
	}
	runOmen(t, "", "quarantine", "web", "--revoke", "-y").expect(0, "block the tokens that web already has", "(?m)^revoked: ")
	if f.CanWrite(token, webSignPath) {
		t.Error("the token of the host still works")
	}
	runOmen(t, "", "enable", "web", "-y").expect(0)
	web.Login()
}

func onCallTokenWithoutPolicyAccess(f *fleettest.Fleet) string {
	var policy strings.Builder
	for _, path := range []string{"sys/policies/acl/*", "sys/policies/detailed/acl"} {
		fmt.Fprintf(&policy, "path %q { capabilities = [\"deny\"] }\n", path)
	}
	f.Write("sys/policies/acl/no-policies", map[string]any{"policy": policy.String()})
	return f.CreateToken("omen-on-call", "no-policies")
}
