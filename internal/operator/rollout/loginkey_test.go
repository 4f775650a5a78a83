// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"context"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/testutil/baostub"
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
		"clone in the same apply": {change: func(r *testRun) { r.applier.claimLoginKey("db", "ed25519-aa") }, want: "same login key as db", unwanted: "PUT"},
		"OpenBao fails":           {change: func(r *testRun) { r.Set(write, baostub.Broken()) }, want: "storage failed", unwanted: "PUT grant"},
	}.run(t, func(r *testRun) {
		r.identity.LoginKey = "ed25519-aa"
		r.replaceJoin(planner.Report)
		r.add(&planner.Step{Phase: planner.Prepare, Action: planner.RecordLoginKey})
	})
}
