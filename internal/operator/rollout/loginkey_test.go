// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"context"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/util/errhint"
)

func (r *testRun) EnsureLoginKey(context.Context, *fleet.Host) (*remote.Identity, error) {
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
		"intruder":      {want: write + "/default", unwanted: "reset_count"},
		"diskless host": {change: func(r *testRun) { r.identity.LoginKeyVolatile = true }, want: `"reset_count":7`},
		"clone":         {change: withRecordedKey("db", loginkey.Status{DefaultKey: "ed25519-aa"}), want: write + "/default"},
		"unconfirmed":   {change: withRecordedKey("web", loginkey.Status{DefaultKey: "ed25519-aa", FromLogin: true}), want: write + "/default"},
		"confirmed":     {change: withRecordedKey("web", loginkey.Status{DefaultKey: "ed25519-aa"}), unwanted: write},
		"line deleted":  {change: withRecordedKey("web", loginkey.Status{Public: "ed25519-bb"}), want: write, unwanted: "/default"},
		"true": {change: func(r *testRun) {
			withRecordedKey("web", loginkey.Status{DefaultKey: "ed25519-aa"})(r)
			r.host.LoginKey = fleet.On
		}, want: write, unwanted: "/default"},
	}.run(t, readLoginKey, withRecordedKey("web", loginkey.Status{DefaultKey: "ed25519-bb", FromLogin: true, OneBoot: true}))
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
