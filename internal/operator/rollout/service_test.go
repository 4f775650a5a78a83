// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"testing"

	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/shared/observed"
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
