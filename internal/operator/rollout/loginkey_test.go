// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"context"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

func (r *testRun) EnsureLoginKey(_ context.Context, _ *fleet.Host, shared loginkey.Public) (*remote.Identity, error) {
	if shared != "" {
		return &remote.Identity{TPM: r.identity.TPM, LoginKey: "ed25519-new"}, r.record("new-key")
	}
	return &r.identity, r.record("login-key")
}

func TestLoginKeyIsRecordedOnlyOnceHostHasIt(t *testing.T) {
	const write = "PUT " + webPath + "/login-key"
	hostCases{
		"no failure":     {want: write},
		"the host fails": {change: func(r *testRun) { r.fail("login-key") }, want: "login-key failed", unwanted: "PUT"},
		"the upgrade fails": {change: func(r *testRun) {
			r.diff.Upgrade = new(planner.Upgrade)
			r.fail("upgrade")
		}, want: "upgrade failed", unwanted: "PUT"},
		"another machine":           {change: func(r *testRun) { r.identity.TPM = "sha256-other" }, want: "enrolled with a different one", unwanted: "PUT"},
		"another value in the file": {change: func(r *testRun) { r.host.LoginKeyValue = "ed25519-bb" }, want: "does not have the login key", unwanted: "PUT"},
		"clone of an enrolled host": {change: func(r *testRun) {
			r.applier.observed.Hosts["db"] = openbao.Host{LoginKey: &loginkey.Status{Public: "ed25519-aa"}}
		}, want: "same login key as db", unwanted: "PUT"},
		"clone in the same apply": {change: func(r *testRun) { r.applier.claimLoginKey(&fleet.Host{Name: "db"}, "ed25519-aa") }, want: "same login key as db", unwanted: "PUT"},
		"OpenBao fails":           {change: func(r *testRun) { r.Set(write, baostub.Broken()) }, want: "storage failed", unwanted: "PUT grant"},
	}.run(t, func(r *testRun) {
		r.host.LoginKey = fleet.On
	}, readLoginKey)
}

func readLoginKey(r *testRun) {
	r.identity.LoginKey = "ed25519-aa"
	r.identity.ResetCount = 7
	r.replaceJoin(planner.Report)
	r.add(&planner.Step{Phase: planner.Prepare, Action: planner.RecordLoginKey})
}

func withRecordedKey(host string, status loginkey.Status) func(*testRun) {
	return func(r *testRun) {
		record := r.applier.observed.Hosts[host]
		record.LoginKey = &status
		r.applier.observed.Hosts[host] = record
	}
}

func TestNamedHostGetsKeyOfRoot(t *testing.T) {
	const write = "PUT " + webPath + "/login-key"
	hostCases{
		"intruder":               {want: write + "/default", unwanted: "reset_count"},
		"diskless host":          {change: func(r *testRun) { r.identity.LoginKeyVolatile = true }, want: `"reset_count":7`},
		"unconfirmed":            {change: withRecordedKey("web", loginkey.Status{DefaultKey: "ed25519-aa", FromLogin: true}), want: write + "/default"},
		"confirmed":              {change: withRecordedKey("web", loginkey.Status{DefaultKey: "ed25519-aa"}), unwanted: write},
		"line deleted":           {change: withRecordedKey("web", loginkey.Status{Public: "ed25519-bb"}), want: write + "/default"},
		"line deleted, same key": {change: withRecordedKey("web", loginkey.Status{Public: "ed25519-aa"}), want: write + "/default"},
		"true": {change: func(r *testRun) {
			withRecordedKey("web", loginkey.Status{DefaultKey: "ed25519-aa"})(r)
			r.host.LoginKey = fleet.On
		}, want: write, unwanted: "/default"},
	}.run(t, readLoginKey, withRecordedKey("web", loginkey.Status{DefaultKey: "ed25519-bb", FromLogin: true, OneBoot: true}))
}

var clonedKey = loginkey.Public("ed25519-" + strings.Repeat("a", 64))

// cloneOfDB gives the machine the default key of the host "db".
func cloneOfDB(r *testRun) {
	r.identity.LoginKey = clonedKey
	withRecordedKey("db", loginkey.Status{DefaultKey: clonedKey})(r)
}

func TestNewHostReplacesSharedKeyBeforeItJoins(t *testing.T) {
	hostCases{
		"clone":       {want: "[new-key][join]"},
		"another key": {change: withRecordedKey("db", loginkey.Status{DefaultKey: "ed25519-bb"}), unwanted: "[new-key]"},
		"no key yet": {change: func(r *testRun) {
			r.identity.LoginKey = ""
			r.applier.claimLoginKey(&fleet.Host{Name: "db"}, "")
		}, unwanted: "[new-key]"},
		"clone in the same apply": {change: func(r *testRun) {
			delete(r.applier.observed.Hosts, "db")
			r.applier.claimLoginKey(&fleet.Host{Name: "db"}, clonedKey)
		}, want: "[new-key][join]"},
		"key is recorded":  {change: withRecordedKey("web", loginkey.Status{DefaultKey: clonedKey}), unwanted: "[new-key]"},
		"key is off":       {change: func(r *testRun) { r.host.LoginKey = fleet.Off }, unwanted: "[new-key]"},
		"another machine":  {change: func(r *testRun) { r.identity.TPM = "sha256-other" }, want: "different one", unwanted: "[new-key]"},
		"older omen-agent": {change: func(r *testRun) { r.fail("new-key") }, want: "[join]", unwanted: "new-key failed"},
	}.run(t, cloneOfDB)
}

func TestNamedHostReplacesSharedKey(t *testing.T) {
	const write = "PUT " + webPath + "/login-key/default"
	hostCases{
		"newcomer": {want: "ed25519-new"},
		"older host": {change: func(r *testRun) {
			r.applier.observed.Hosts["db"] = openbao.Host{Enrolled: time.Now(), LoginKey: &loginkey.Status{DefaultKey: clonedKey}}
		}, unwanted: "[new-key]"},
		"the other key is an operator's": {change: func(r *testRun) {
			r.applier.observed.Hosts["db"] = openbao.Host{Enrolled: time.Now(), LoginKey: &loginkey.Status{Public: clonedKey}}
		}, want: "ed25519-new"},
		"narrow token":   {change: func(r *testRun) { r.Set(write, baostub.Denied()) }, want: "[report]", unwanted: "[new-key]"},
		"OpenBao fails":  {change: func(r *testRun) { r.Set(write, baostub.Broken()) }, want: "storage failed", unwanted: "[new-key]"},
		"the host fails": {change: func(r *testRun) { r.fail("new-key") }, unwanted: "ed25519-new"},
	}.run(t, readLoginKey, cloneOfDB, withRecordedKey("web", loginkey.Status{DefaultKey: clonedKey}))
}

func TestRepairReportsIntruder(t *testing.T) {
	listKey := func(r *testRun) {
		withoutSSH(r)
		r.host.LoginKey = fleet.On
		r.host.LoginKeyValue = "ed25519-aa"
		r.add(&planner.Step{Phase: planner.Withdraw, Requests: []openbao.Change{r.applier.observed.RequireLoginKey(r.host, "ed25519-aa")}})
	}
	for name, tc := range map[string]struct {
		status loginkey.Status
		want   bool
	}{
		"used after root's refusal": {loginkey.Status{DefaultKey: "ed25519-bb", UsedAfterOtherKey: true}, true},
		"first login's key is used": {loginkey.Status{DefaultKey: "ed25519-bb", FromLogin: true, UsedSince: true}, true},
		"used after a keyless try":  {loginkey.Status{DefaultKey: "ed25519-bb", UsedSince: true}, false},
		"lost key":                  {loginkey.Status{DefaultKey: "ed25519-bb", FromLogin: true}, false},
		"root has the key":          {loginkey.Status{DefaultKey: "ed25519-aa", UsedAfterOtherKey: true}, false},
	} {
		for method, repair := range map[string]func(*testRun){"SSH": readLoginKey, "listed": listKey} {
			r := newTestRun(t)
			r.applier.observed.Policies["web"] = `path "kv/data/` + fleet.HostSecretPath("web", "shop") + `" { capabilities = ["read"] }`
			withRecordedKey("web", tc.status)(r)
			repair(r)
			must.OK(t, r.applier.runPhases(r.Client, r.all))
			result := r.applier.results["web"]
			notes := strings.Join(result.Notes, "\n")
			isExplained := strings.Contains(notes, "values: shop") && strings.Contains(notes, "omen quarantine web --revoke")
			if result.IntruderLoggedIn != tc.want || isExplained != tc.want {
				t.Errorf("%s, %s: got %t, and the notes %q", name, method, result.IntruderLoggedIn, notes)
			}
		}
	}
}

func TestPackageWaitsForPluginThatRecordsLoginKeys(t *testing.T) {
	for name, tc := range map[string]struct {
		hasPackages, isPluginCurrent, wantRefusal bool
	}{
		"older plugin":   {hasPackages: true, wantRefusal: true},
		"current plugin": {hasPackages: true, isPluginCurrent: true},
		"no package":     {},
	} {
		r := newTestRun(t)
		serveFleet(t, r.Stub)
		lock := r.Client.FleetLock()
		lock.RecordsLoginKeys = tc.isPluginCurrent
		r.Set("auth/tpm/fleet", lock)
		p, _ := NewPlan(r.Client, Rollout{Fleet: mustParse(t, "[host.new]\n"), HasPackages: tc.hasPackages, Runner: r})
		if got := strings.Contains(errhint.Of(p.Err()), "omen init"); got != tc.wantRefusal {
			t.Errorf("%s: got %v", name, p.Err())
		}
	}
}
