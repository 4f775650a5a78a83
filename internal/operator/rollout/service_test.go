// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
)

func failNginx(r *testRun) {
	r.served = []remote.InstalledCertificate{{Certificate: "nginx", Observed: observed.Failed}}
}

func TestFailedSuccessorFailsHost(t *testing.T) {
	hostCases{
		"failed":            {want: "its service has failed", unwanted: "PUT joined"},
		"first certificate": {change: func(r *testRun) { r.diff.Successors = nil }, want: "<nil>", unwanted: "--renew"},
		"not configured yet": {change: func(r *testRun) {
			r.served = []remote.InstalledCertificate{{Certificate: "nginx", Observed: observed.NotInUse}, {KeptReason: "waits"}}
		}, want: "<nil>", unwanted: "old-role"},
	}.run(t, failNginx, func(r *testRun) {
		r.diff.Successors = []string{"nginx"}
		retireRole(r)
		r.add(&planner.Step{Phase: planner.Deliver, Action: planner.CheckSuccessors})
	})
}

func TestNamedHostRenewsForFailedService(t *testing.T) {
	hostCases{
		"failed":          {want: "[join --renew=nginx]"},
		"stopped":         {change: func(r *testRun) { r.served[0].Observed = observed.Stopped }, want: "<nil>", unwanted: "--renew"},
		"not in the file": {change: func(r *testRun) { r.served[0].Certificate = "apache" }, want: "<nil>", unwanted: "--renew"},
		"just renewed":    {change: func(r *testRun) { r.diff.Renewals = []string{"nginx"} }, want: "<nil>", unwanted: "[start][join"},
		"renewal fails":   {change: func(r *testRun) { r.fail("join --renew=nginx") }, want: "repair nginx has failed"},
	}.run(t, failNginx, nameHost)
}

func TestRepairIsClaimedOnlyIfServiceRuns(t *testing.T) {
	for state, tc := range map[observed.State]struct{ want, unwanted string }{
		observed.InUse:      {"to repair", "but"},
		observed.Installed:  {"to repair", "but"},
		observed.Failed:     {"still fails", "repair"},
		observed.Restarting: {"still fails", "repair"},
		observed.Stopped:    {"renewed nginx", "repair"},
		observed.Unknown:    {"renewed nginx", "repair"},
	} {
		r := newTestRun(t)
		failNginx(r)
		before := r.served
		r.served = []remote.InstalledCertificate{{Certificate: "nginx", Observed: state}}
		result := newResult(r.diff)
		must.Get(r.applier.repairServices(t.Context(), r.host, r.diff, result, before))(t)
		baostub.CheckText(t, strings.Join(result.Notes, "\n"), tc.want, tc.unwanted)
	}
}

func TestResultNamesDeletedFiles(t *testing.T) {
	r := newTestRun(t)
	r.served = []remote.InstalledCertificate{{Certificate: "nginx", DeletionNote: "deleted nginx.pem"}}
	result := newResult(r.diff)
	must.OK(t, r.applier.applyHost(r.Client, r.diff, result))
	baostub.CheckText(t, strings.Join(result.Notes, "\n"), "deleted nginx.pem", "renewed")
}
