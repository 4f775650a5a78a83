// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestReportDoesNotInvalidatePlan(t *testing.T) {
	f := testServer.NewFleet(t)
	f.StoreJoinDocument()
	web := f.NewHost("web")
	bao := connect(t)
	table := "[host.web]\ntpm = '" + string(web.ID) + "'\n"
	must.OK(t, newTestRollout(t, bao, os.Getenv("BAO_ADDR"), table+"nginx = 'web.test'").apply(t.Context()))
	web.Login()
	path := report.Path(fleettest.AuthPath, "web")
	must.OK(t, web.Post(path, []byte(`{"version": "1", "wildcards": true}`)))

	p, _ := rollout.NewPlan(bao, newTestRollout(t, bao, os.Getenv("BAO_ADDR"), table+"nginx = ['web.test', '*.apps.web.test']").Rollout)
	must.OK(t, web.Post(path, []byte(`{"version": "1"}`)))
	must.OK(t, p.Execute())
}
