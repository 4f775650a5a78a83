// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestOnlyManyLateHostsDeferChallenges(t *testing.T) {
	for name, tc := range map[string]struct {
		hosts        int
		age, spacing time.Duration
		wantDeferral bool
	}{
		"many late hosts":     {100, lateLoginAge, time.Millisecond, true},
		"many prompt hosts":   {100, time.Second, time.Millisecond, false},
		"a few hosts, often":  {3, lateLoginAge, time.Millisecond, false},
		"slow TPMs over time": {100, lateLoginAge, time.Second, false},
	} {
		b := must.Get(newBackend("mount"))(t)
		now := time.Hour
		b.challenges.now = func() time.Duration { return now }
		isDeferred := func(path string) bool {
			_, err := b.waitForSlot(t.Context(), &logical.Request{Path: path})
			return err != nil
		}
		for i := range 100 {
			now += tc.spacing
			b.backlog.recordLogin(attest.TPMID(fakeTPMID(i%tc.hosts)), now-tc.age, now)
		}
		if isDeferred(challengePath) != tc.wantDeferral || isDeferred(loginPath) {
			t.Errorf("%s: %d deferrals", name, b.stats.deferrals)
		}
		now += backlogPeriod
		if isDeferred(challengePath) {
			t.Errorf("%s: the backlog does not end", name)
		}
	}
}
