// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"fmt"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
)

func TestImmediatePlanReadsOtherRolesAfterWaitingForLock(t *testing.T) {
	run := newTestRun(t)
	serveFleet(t, run.Stub)
	r := Rollout{
		Fleet: mustParse(t, "[host.web]\nnginx = 'web.test'\n"), Options: planner.Options{NoSSH: true},
		Immediate: true, Cache: new(snapshot.PlanCache), OnResult: func(*Result) {},
	}
	observed, diff := r.compare(run.Client, snapshot.PlanQuery{})
	p := r.planFor(run.Client, observed, diff, time.Now().Add(-2*maxImmediateDelay))
	must.OK(t, p.Err())
	run.Set("pki_int/roles/db.nginx", openbao.Fields{"server_flag": true, "allowed_domains": []string{"web.test"}})
	baostub.CheckText(t, fmt.Sprint(p.RunSteps(run.Client)), "belongs to host db", "")
}
