// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

func mustExecute(t *testing.T, p *plan.Plan) *plan.Plan {
	t.Helper()
	must.OK(t, p.Execute())
	return p
}

func withPlanErr(p *plan.Plan) (*plan.Plan, error) { return p, p.Err() }

func revokeHost(bao *openbao.Client, name string) (*admin.Revocation, error) {
	p, r := admin.Revoke(bao.Child(), name)
	return r, p.Execute()
}

func checkLoginRejected(t *testing.T, h *fleettest.Host, want attest.Rule) {
	t.Helper()
	if _, rule := h.TryLogin(); rule != want {
		t.Errorf("%s is refused by %q, not %q", h.Name, rule, want)
	}
}

// A quarantined host can neither log in nor use the token that it already holds.
func TestQuarantineAndEnable(t *testing.T) {
	f, bao := newTestFleet(t)
	web := f.Enrol("web", "nginx", "web.example.test")
	token := web.Login()
	sign := fleettest.PKIPath + "/sign/web.nginx"
	if !f.CanWrite(token, sign) {
		t.Fatal("the token of a host does not work")
	}
	mustExecute(t, admin.Quarantine(bao, "web"))
	checkLoginRejected(t, web, attest.RuleHostDisabled)
	if f.CanWrite(token, sign) {
		t.Error("the token of a quarantined host still works")
	}
	if p := mustExecute(t, admin.Quarantine(bao, "web")); len(p.Steps) != 1 {
		t.Errorf("again: %+v", p.Steps)
	}
	enable, _ := admin.Enable(bao, "web")
	mustExecute(t, enable)
	if !f.CanWrite(token, sign) {
		t.Error("the token of a re-enabled host does not work")
	}
	web.Login()
	if _, err := withPlanErr(admin.Quarantine(bao.Child(), "nobody")); err == nil {
		t.Error("quarantining a nonexistent host succeeded")
	}
}

// A user who shares an identity with the host must keep a working token.
func TestSharedIdentitySurvivesHostRemoval(t *testing.T) {
	f, bao := newTestFleet(t)
	web := f.Enrol("web", "nginx", "web.example.test")
	web.Login()
	token := f.ShareEntity(web, "alice")
	self := "sys/capabilities-self"
	p := mustExecute(t, admin.Quarantine(bao, "web"))
	if !f.CanWrite(token, self) || !strings.Contains(strings.Join(p.Notes, ""), "shares its identity with alice") {
		t.Errorf("notes %q, alice's token works: %t", p.Notes, f.CanWrite(token, self))
	}
	mustExecute(t, admin.Remove(bao, "web"))
	if !f.CanWrite(token, self) {
		t.Error("web is removed, and alice has lost her token")
	}
	if remaining := f.List("identity/entity-alias/id"); len(remaining) != 1 {
		t.Errorf("aliases %q", remaining)
	}
}

// The test stops a removal after each step and runs it again. Only the ban of the host's TPM may
// remain.
func TestRemoveResumesAfterInterruption(t *testing.T) {
	f, bao := newTestFleet(t)
	totalSteps := 0
	for stop := 0; stop == 0 || stop < totalSteps; stop++ {
		web := f.Enrol("web", "nginx", "web.example.test")
		f.WritePKIRole(fleettest.ClientsPKIPath, "web.client", []string{"web.example.test"}, nil)
		web.Login()
		p, err := withPlanErr(admin.Remove(bao.Child(), "web"))
		must.OK(t, err)
		totalSteps = len(p.Steps)
		p.Steps = p.Steps[:stop]
		must.OK(t, p.Execute())
		mustExecute(t, admin.Remove(bao, "web"))
		for _, path := range []string{fleettest.PKIPath + "/roles", fleettest.ClientsPKIPath + "/roles", fleettest.AuthPath + "/host", "identity/entity/id"} {
			if remaining := f.List(path); len(remaining) > 0 {
				t.Errorf("stopped after %d steps, %s has %q", stop, path, remaining)
			}
		}
		if f.Read("sys/policies/acl/omen-host-web") != nil {
			t.Errorf("stopped after %d steps, the policy still exists", stop)
		}
		checkLoginRejected(t, web, attest.RuleHostDisabled)
		if _, err := withPlanErr(admin.Remove(bao.Child(), "web")); err == nil {
			t.Error("removing an already removed host succeeded")
		}
		mustExecute(t, admin.ReleaseBans(bao, "web"))
		checkLoginRejected(t, web, attest.RuleHostUnknown)
	}
	if totalSteps != 5 {
		t.Errorf("%d steps", totalSteps)
	}
}

func TestReplaceTPMBansOldTPM(t *testing.T) {
	f, bao := newTestFleet(t)
	old := f.Enrol("web", "nginx", "web.example.test")
	replacement := f.NewHost("web")
	old.Login()
	mustExecute(t, admin.ReplaceTPM(bao, "web", string(replacement.ID)))
	replacement.Renew(fleettest.PKIPath, "web.nginx", "web.example.test")
	checkLoginRejected(t, old, attest.RuleHostDisabled)
	if p, err := withPlanErr(admin.ReplaceTPM(bao.Child(), "web", string(replacement.ID))); err != nil || len(p.Steps) > 0 {
		t.Errorf("again: %+v, %v", p, err)
	}
	banned := bao.Bans()
	must.OK(t, bao.Err())
	if len(banned) != 1 || banned[0].Name != string(old.ID) || banned[0].Host != "web" || banned[0].At.IsZero() {
		t.Errorf("banned %+v", banned)
	}
	mustExecute(t, admin.ReleaseBans(bao, string(old.ID)))
	if _, err := withPlanErr(admin.ReleaseBans(bao.Child(), string(old.ID))); err == nil {
		t.Error("released twice")
	}
}

// A removal waits for the fleet lock, and then runs only if its steps are still the confirmed ones.
func TestRemoveWithContendedLock(t *testing.T) {
	f, bao := newTestFleet(t)
	f.Enrol("a", "nginx", "a.example.test")
	f.Enrol("b", "nginx", "b.example.test")
	first, second := admin.Remove(bao, "a"), admin.Remove(bao, "b")
	held := f.Write(fleettest.AuthPath+"/fleet", map[string]any{"revision": bao.FleetLock().Revision, "busy": "10m"})
	first.OnWait = func() {
		f.Write(fleettest.AuthPath+"/fleet", map[string]any{"revision": held["revision"], "done": true})
	}
	mustExecute(t, first)
	f.WritePKIRole(fleettest.PKIPath, "b.apache", []string{"b.example.test"}, nil)
	if err := second.Execute(); err == nil || !strings.Contains(err.Error(), "was changed after the plan was made") || second.Done > 0 {
		t.Errorf("%d steps: %v", second.Done, err)
	}
	mustExecute(t, admin.Remove(bao, "b"))
}

func TestPlanStateAfterFailedStep(t *testing.T) {
	f, bao := newTestFleet(t)
	f.Enrol("web", "nginx", "web.example.test")
	p, err := withPlanErr(admin.Remove(bao.Child(), "web"))
	must.OK(t, err)
	p.Steps[1].Changes[0].Path = "sys/policies/acl/root"
	err = p.Execute()
	if err == nil || p.Done != 1 {
		t.Errorf("%d steps done, %v", p.Done, err)
	}
	mustExecute(t, admin.Remove(bao, "web")) // succeeds only if the failed plan released the lock
}

func TestRevokeSkipsSharedCertificates(t *testing.T) {
	f, bao := newTestFleet(t)
	a := f.Enrol("a", "nginx", "a.example.test", "www.example.test")
	b := f.Enrol("b", "nginx", "b.example.test", "www.example.test")
	f.WritePKIRole(fleettest.PKIPath, "a.unkept", []string{"a.example.test"}, map[string]any{"no_store": true})
	ownSerials := []string{a.Renew(fleettest.PKIPath, "a.nginx", "a.example.test"), a.Renew(fleettest.PKIPath, "a.nginx", "a.example.test", "www.example.test")}
	sharedSerial := a.Renew(fleettest.PKIPath, "a.nginx", "www.example.test")
	otherHostSerial := b.Renew(fleettest.PKIPath, "b.nginx", "b.example.test", "www.example.test")
	r, err := revokeHost(bao, "a")
	must.OK(t, err)
	if len(r.Revoked) != 2 || len(r.Shared) != 1 || r.Shared[0].Serial != sharedSerial || !slices.Equal(r.Shared[0].Hosts, []string{"b"}) ||
		len(r.Unrevocable) != 1 || !strings.HasPrefix(r.Unrevocable[0], "unkept (a.example.test), valid until ") {
		t.Errorf("%+v", r)
	}
	if want := "bao write pki_int/revoke serial_number=" + sharedSerial; r.Shared[0].Revoke().String() != want {
		t.Errorf("%s", r.Shared[0].Revoke().String())
	}
	revoked := f.RevokedSerials(fleettest.PKIPath)
	for _, serial := range ownSerials {
		if !slices.Contains(revoked, serial) {
			t.Errorf("%s is not in the revocation list %q", serial, revoked)
		}
	}
	if slices.Contains(revoked, otherHostSerial) || slices.Contains(revoked, sharedSerial) {
		t.Errorf("another host's certificate is in the revocation list %q", revoked)
	}
	if r, err := revokeHost(bao, "a"); err != nil || len(r.Revoked) > 0 {
		t.Errorf("again: %+v, %v", r, err)
	}
	if _, err := revokeHost(bao, "nobody"); err == nil {
		t.Error("revoking a nonexistent host succeeded")
	}
}
