// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

func TestCacheHidesNoChangeFromWait(t *testing.T) {
	f, bao := newTestFleet(t)
	f.StoreJoinDocument()
	must.OK(t, newTestRollout(t, bao, bao.Address, threeHostsTOML(`"a.test"`, `"b.test"`, `"c.test"`)).apply(t.Context()))
	r := newTestRollout(t, bao, bao.Address, threeHostsTOML(`"a.test", "new.test"`, `"b.test"`, `"c.test"`))
	r.Cache = new(snapshot.PlanCache)
	must.OK(t, r.apply(t.Context()))
	if diff, _ := rollout.WaitForSync(bao, r.Rollout, nil, time.Now(), nil); !diff.Empty() {
		t.Errorf("the report after the apply lacks its changes: %v", diff.Changes())
	}

	f.Patch(fleettest.PKIPath+"/roles/b.nginx", map[string]any{"ttl": "1h"})
	if diff, _ := rollout.WaitForSync(bao, r.Rollout, nil, time.Now().Add(time.Hour), []string{"a", "b", "c"}); diff.Empty() {
		t.Error("a wait has missed the edit of another host's role")
	}
	must.OK(t, bao.Err())
}

func TestWaitReadsUnchangedHostOnlyAtStartAndEnd(t *testing.T) {
	f, direct := newTestFleet(t)
	www := f.NewHost("www")
	_, text := joinWeb(t, f, direct, fmt.Sprintf(twoServices, "www", www.ID))
	serial := www.Renew(fleettest.PKIPath, "www.nginx", "www.test")
	www.SendReport(report.Report{
		Version: "v0.3.0", Document: direct.Fleet().Digest,
		Certificates: []report.Certificate{{Name: "nginx", Serial: serial, State: report.Served}},
	})
	const editedRole = fleettest.PKIPath + "/roles/web.nginx"
	f.Patch(editedRole, map[string]any{"allow_subdomains": true})

	bao, meter := connectViaMeter(t)
	r := newTestRollout(t, bao, direct.Address, text)
	done := make(chan []string, 1)
	go func() {
		_, outOfSync := rollout.WaitForSync(bao, r.Rollout, nil, time.Now().Add(time.Hour), []string{"www"})
		done <- outOfSync
	}()
	wait.For(t, time.Minute, "two reads of the edited role", func() bool { return meter.count(editedRole) >= 2 })
	f.Patch(editedRole, map[string]any{"allow_subdomains": false})
	wait.For(t, time.Minute, "the end of the wait", func() bool { return len(done) > 0 })
	must.OK(t, bao.Err())
	if outOfSync := <-done; len(outOfSync) > 0 {
		t.Errorf("still out of sync: %v", outOfSync)
	}
	for _, path := range []string{"/roles/www.nginx", "/cert/" + serial} {
		if got := meter.count(path); got != 2 {
			t.Errorf("read %s %d times, want 2", path, got)
		}
	}
}
