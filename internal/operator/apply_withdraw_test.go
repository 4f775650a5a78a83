// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/quarantine"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// failingRunner calls onContact when omen first contacts a host, and then fails.
type failingRunner struct {
	*fakeRunner
	onContact func()
}

func (r failingRunner) JoinedDocument(context.Context, *fleet.Host) ([]byte, error) {
	r.onContact()
	return nil, errors.New("the host has failed")
}

// joinedWeb is a fleet with the host "web", which has joined.
type joinedWeb struct {
	*fleettest.Fleet
	t      *testing.T
	web    *fleettest.Host
	runner *fakeRunner
}

const (
	webTable = "[host.web]\nnginx = ['web.test', 'old.test']\n"
	webRole  = fleettest.PKIPath + "/roles/web.nginx"
)

func newJoinedWeb(t *testing.T, lines string) *joinedWeb {
	t.Helper()
	f := &joinedWeb{Fleet: testServer.NewFleet(t), t: t}
	f.StoreJoinDocument()
	f.web = f.NewHost("web")
	f.runner = &fakeRunner{machines: map[string]*fleettest.Host{"web": f.web}}
	must.OK(t, f.newRollout(webTable+lines, f.runner).apply(t.Context()))
	return f
}

// newRollout returns a rollout that prunes, and that connects to every host.
func (f *joinedWeb) newRollout(hosts string, runner rollout.AgentRunner) *testRollout {
	r := newTestRollout(f.t, connect(f.t), os.Getenv("BAO_ADDR"), hosts)
	r.Options = planner.Options{Prune: true, NamedHosts: []string{"web", "next"}}
	r.Runner = runner
	return r
}

// applyAndFail applies a file while every host fails. It runs check before the first host has responded.
func (f *joinedWeb) applyAndFail(hosts string, check func()) map[string]*rollout.Result {
	f.t.Helper()
	contacted := make(chan struct{})
	checked, release := context.WithCancel(f.t.Context())
	defer release()
	r := f.newRollout(hosts, failingRunner{f.runner, sync.OnceFunc(func() {
		close(contacted)
		<-checked.Done()
	})})
	done := make(chan error, 1)
	go func() { done <- r.apply(f.t.Context()) }()
	select {
	case err := <-done:
		f.t.Fatalf("no host was contacted: %v", err)
	case <-contacted:
	}
	check()
	release()
	if err := <-done; !errors.As(err, new(*rollout.Error)) {
		f.t.Fatalf("apply returned %v", err)
	}
	return r.results
}

// expectSigning checks with the host's own login that a role signs exactly the wanted names of web.test,
// old.test and other.test, and for how long.
func (f *joinedWeb) expectSigning(mount string, lifetime time.Duration, want ...string) {
	f.t.Helper()
	token := f.web.Login()
	for _, name := range []string{"web.test", "old.test", "other.test"} {
		expiry, err := f.SignWith(token, mount+"/sign/web.nginx", name)
		if (err == nil) != slices.Contains(want, name) {
			f.t.Errorf("signing %s in %s: %v", name, mount, err)
		}
		if got := time.Until(expiry).Round(time.Hour); err == nil && got != lifetime {
			f.t.Errorf("%s signs %s for %s, want %s", mount, name, got, lifetime)
		}
	}
}

func TestRoleIsNarrowedBeforeAnyHostIsContacted(t *testing.T) {
	const day = 24 * time.Hour
	const narrower = "nginx = ['web.test']\nttl = '1h'\n"
	for name, tc := range map[string]struct {
		byHand   openbao.Fields
		hosts    string
		lifetime time.Duration
	}{
		"any name":                 {byHand: openbao.Fields{"allow_any_name": true}, hosts: "[host.web]\n" + narrower, lifetime: time.Hour},
		"kept name of a subdomain": {byHand: openbao.Fields{"allowed_domains": "test", "allow_subdomains": true, "allow_bare_domains": false}, hosts: "[host.web]\nnginx = 'web.test'", lifetime: day},
		"gains wait":               {hosts: "[host.web]\nnginx = ['web.test', 'other.test']\nttl = '48h'", lifetime: day},
		"renamed host":             {byHand: openbao.Fields{"allow_any_name": true}, hosts: "[host.next]\nwas = 'web'\n" + narrower, lifetime: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			f := newJoinedWeb(t, "")
			if tc.byHand != nil {
				f.Patch(webRole, tc.byHand)
			}
			f.applyAndFail(tc.hosts, func() { f.expectSigning(fleettest.PKIPath, tc.lifetime, "web.test") })
		})
	}
}

func TestMovedNameEndsInEarlierMount(t *testing.T) {
	const earlier, policyPath = "pki_earlier", "sys/policies/acl/omen-host-web"
	f := newJoinedWeb(t, "")
	f.MountPKI(earlier)
	f.WritePKIRole(earlier, "web.nginx", []string{"web.test", "old.test"}, nil)
	f.Write(policyPath, openbao.Fields{"policy": strings.ReplaceAll(f.Read(policyPath)["policy"].(string), fleettest.PKIPath, earlier)})
	f.Delete(webRole)
	f.applyAndFail("[host.web]\nnginx = 'web.test'\nttl = '1h'\n[host.next]\nnginx = 'old.test'", func() { f.expectSigning(earlier, time.Hour, "web.test") })

	f.Delete("sys/mounts/" + earlier)
	must.OK(t, f.newRollout(webTable, f.runner).apply(t.Context()))
}

func TestPolicyIsNarrowedBeforeAnyHostIsContacted(t *testing.T) {
	const tenant, policyPath = "tenant = 'tenant.test'\nauto_quarantine = true\n", "sys/policies/acl/omen-host-web"
	f := newJoinedWeb(t, tenant)
	f.Write(policyPath, openbao.Fields{"policy": strings.ReplaceAll(f.Read(policyPath)["policy"].(string), `["read"]`, `["read", "update"]`)})
	expectWrites := func(want bool, paths ...string) {
		token := f.web.Login()
		for _, path := range paths {
			if f.CanWrite(token, path) != want {
				t.Errorf("the host can write %s: %t", path, !want)
			}
		}
	}
	lost := []string{keylimestate.Path(fleettest.AuthPath), quarantine.Path(fleettest.AuthPath), webRole}
	expectWrites(true, lost...)
	results := f.applyAndFail(webTable+"[host.next]\n"+tenant, func() {
		expectWrites(false, lost...)
		expectWrites(true, report.Path(fleettest.AuthPath, "web"), fleettest.PKIPath+"/sign/web.nginx")
	})
	if !slices.Contains(results["web"].InEffect, "the host can no longer report on Keylime or suspend quarantines") {
		t.Errorf("in effect: %q", results["web"].InEffect)
	}
	if notes := fmt.Sprint(results["next"].Notes); !strings.Contains(notes, "no host polls Keylime") {
		t.Errorf("notes of the new tenant: %s", notes)
	}
}

func TestReplacedTPMIsBannedBeforeAnyHostIsContacted(t *testing.T) {
	f := newJoinedWeb(t, "")
	f.applyAndFail(webTable+"tpm = '"+testTPMID(7)+"'", func() {
		if token, _ := f.web.TryLogin(); token != "" {
			t.Error("the previous TPM has logged in")
		}
	})
}

func TestHintUndoesBanAfterTypo(t *testing.T) {
	f := newJoinedWeb(t, "")
	r := f.newRollout(webTable+"tpm = '"+testTPMID(7)+"'", f.runner)
	err := r.apply(t.Context())
	hint := errhint.Of(r.results["web"].Err)
	found := regexp.MustCompile(`(?s)(tpm = ".*").*\nomen unban (\S+)\nomen apply web$`).FindStringSubmatch(hint)
	if found == nil {
		t.Fatalf("%v: %s", err, hint)
	}
	must.OK(t, admin.ReleaseBans(connect(t), found[2]).Execute())
	must.OK(t, f.newRollout(webTable+found[1], f.runner).apply(t.Context()))
	f.expectSigning(fleettest.PKIPath, 24*time.Hour, "web.test", "old.test")
}
