// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

func do(t *testing.T, p *Plan) *Plan {
	t.Helper()
	must.OK(t, p.Do())
	return p
}

func planned(p *Plan) (*Plan, error) { return p, p.Err() }

func revoke(bao *openbao.Client, name string) (*Revocation, error) {
	p, r := Revoke(bao.Try(), name)
	return r, p.Do()
}

func refusedBy(t *testing.T, h *fleettest.Host, want attest.Rule) {
	t.Helper()
	if _, rule := h.Try(); rule != want {
		t.Errorf("%s is refused by %q, not %q", h.Name, rule, want)
	}
}

// A host in quarantine neither gets in nor goes on with the token that it has.
func TestQuarantineAndEnable(t *testing.T) {
	made, f := open(t)
	web := made.Enrol("web", "nginx", "web.example.test")
	token := web.LogIn()
	sign := fleettest.PKI + "/sign/web.nginx"
	if !made.May(token, sign) {
		t.Fatal("the token of a host does not work")
	}
	do(t, Quarantine(f, "web"))
	refusedBy(t, web, attest.RuleHostDisabled)
	if made.May(token, sign) {
		t.Error("in quarantine, its token works")
	}
	if p := do(t, Quarantine(f, "web")); len(p.Steps) != 1 {
		t.Errorf("again: %+v", p.Steps)
	}
	do(t, Enable(f, "web"))
	if !made.May(token, sign) {
		t.Error("enabled, its token does not work")
	}
	web.LogIn()
	if _, err := planned(Quarantine(f.Try(), "nobody")); err == nil {
		t.Error("a host of nobody is in quarantine")
	}
}

// Whoever shares an identity with the host goes on.
func TestStopHostWithSharedIdentity(t *testing.T) {
	made, f := open(t)
	web := made.Enrol("web", "nginx", "web.example.test")
	web.LogIn()
	token, self := made.Share(web, "alice"), "sys/capabilities-self"
	p := do(t, Quarantine(f, "web"))
	if !made.May(token, self) || !strings.Contains(strings.Join(p.Notes, ""), "shares its identity with alice") {
		t.Errorf("notes %q, alice's token works: %t", p.Notes, made.May(token, self))
	}
	do(t, Remove(f, "web"))
	if !made.May(token, self) {
		t.Error("web is removed, and alice has lost her token")
	}
	if left := made.List("identity/entity-alias/id"); len(left) != 1 {
		t.Errorf("aliases %q", left)
	}
}

// Interrupted behind any step, the same command goes on, and leaves nothing of the host but
// what bans its TPM.
func TestRemoveGoesOn(t *testing.T) {
	made, f := open(t)
	whole := 0
	for stop := 0; stop == 0 || stop < whole; stop++ {
		web := made.Enrol("web", "nginx", "web.example.test")
		made.PKIRole(fleettest.Clients, "web.client", []string{"web.example.test"}, nil)
		web.LogIn()
		p, err := planned(Remove(f.Try(), "web"))
		must.OK(t, err)
		whole = len(p.Steps)
		p.Steps = p.Steps[:stop]
		must.OK(t, p.Do())
		do(t, Remove(f, "web"))
		for _, path := range []string{fleettest.PKI + "/roles", fleettest.Clients + "/roles", fleettest.Auth + "/host", "identity/entity/id"} {
			if left := made.List(path); len(left) > 0 {
				t.Errorf("stopped behind %d steps, %s has %q", stop, path, left)
			}
		}
		if made.Read("sys/policies/acl/omen-host-web") != nil {
			t.Errorf("stopped behind %d steps, the policy is there", stop)
		}
		refusedBy(t, web, attest.RuleHostDisabled)
		if _, err := planned(Remove(f.Try(), "web")); err == nil {
			t.Error("a host that is gone is removed again")
		}
		do(t, Release(f, "web"))
		refusedBy(t, web, attest.RuleHostUnknown)
	}
	if whole != 5 {
		t.Errorf("%d steps", whole)
	}
}

func TestReplaceAndRelease(t *testing.T) {
	made, f := open(t)
	old, board := made.Enrol("web", "nginx", "web.example.test"), made.Host("web")
	old.LogIn()
	do(t, Replace(f, "web", string(board.ID)))
	board.Renew(fleettest.PKI, "web.nginx", "web.example.test")
	refusedBy(t, old, attest.RuleHostDisabled)
	if p, err := planned(Replace(f.Try(), "web", string(board.ID))); err != nil || len(p.Steps) > 0 {
		t.Errorf("again: %+v, %v", p, err)
	}
	banned, err := f.Bans(), f.Err()
	must.OK(t, err)
	if len(banned) != 1 || banned[0].Name != string(old.ID) || banned[0].Host != "web" || banned[0].At.IsZero() {
		t.Errorf("banned %+v", banned)
	}
	do(t, Release(f, string(old.ID)))
	if _, err := planned(Release(f.Try(), string(old.ID))); err == nil {
		t.Error("released twice")
	}
}

// A removal waits for other operators, and then does only what was confirmed.
func TestChangedMeanwhile(t *testing.T) {
	made, f := open(t)
	made.Enrol("a", "nginx", "a.example.test")
	made.Enrol("b", "nginx", "b.example.test")
	first, second := Remove(f, "a"), Remove(f, "b")
	held := made.Write(fleettest.Auth+"/fleet", map[string]any{"revision": f.Lock().Revision, "busy": "10m"})
	first.Waiting = func() {
		made.Write(fleettest.Auth+"/fleet", map[string]any{"revision": held["revision"], "done": true})
	}
	do(t, first)
	made.PKIRole(fleettest.PKI, "b.apache", []string{"b.example.test"}, nil)
	if err := second.Do(); err == nil || !strings.Contains(err.Error(), "was changed since the plan was made") || second.Done > 0 {
		t.Errorf("%d steps: %v", second.Done, err)
	}
	do(t, Remove(f, "b"))
}

// What fails says what was done before it, and what was not.
func TestFailedStep(t *testing.T) {
	made, f := open(t)
	made.Enrol("web", "nginx", "web.example.test")
	p, err := planned(Remove(f.Try(), "web"))
	must.OK(t, err)
	p.Steps[1].changes[0].Path = "sys/policies/acl/root"
	err = p.Do()
	if err == nil || p.Done != 1 {
		t.Errorf("%d steps done, %v", p.Done, err)
	}
	do(t, Remove(f, "web")) // its turn had ended
}

func TestRevoke(t *testing.T) {
	made, f := open(t)
	a, b := made.Enrol("a", "nginx", "a.example.test", "www.example.test"), made.Enrol("b", "nginx", "b.example.test", "www.example.test")
	made.PKIRole(fleettest.PKI, "a.unkept", []string{"a.example.test"}, map[string]any{"no_store": true})
	own := []string{a.Renew(fleettest.PKI, "a.nginx", "a.example.test"), a.Renew(fleettest.PKI, "a.nginx", "a.example.test", "www.example.test")}
	shared := a.Renew(fleettest.PKI, "a.nginx", "www.example.test")
	others := b.Renew(fleettest.PKI, "b.nginx", "b.example.test")
	r, err := revoke(f, "a")
	must.OK(t, err)
	if len(r.Revoked) != 2 || len(r.Shared) != 1 || r.Shared[0].Serial != shared || !slices.Equal(r.Shared[0].Hosts, []string{"b"}) ||
		len(r.Missing) != 1 || !strings.HasPrefix(r.Missing[0], "unkept (a.example.test), good until ") {
		t.Errorf("%+v", r)
	}
	if want := "bao write pki_int/revoke serial_number=" + shared; r.Shared[0].Revoke().String() != want {
		t.Errorf("%s", r.Shared[0].Revoke().String())
	}
	list := made.Revoked(fleettest.PKI)
	for _, serial := range own {
		if !slices.Contains(list, serial) {
			t.Errorf("%s is not in the revocation list %q", serial, list)
		}
	}
	if slices.Contains(list, others) || slices.Contains(list, shared) {
		t.Errorf("another host's is in the revocation list %q", list)
	}
	if r, err := revoke(f, "a"); err != nil || len(r.Revoked) > 0 {
		t.Errorf("again: %+v, %v", r, err)
	}
	if _, err := revoke(f, "nobody"); err == nil {
		t.Error("revoked of nobody")
	}
}
