// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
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
