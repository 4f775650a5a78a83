// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"
)

func TestChangeTimeIgnoresIdenticalWrites(t *testing.T) {
	m := newTestMount(t, new(logical.InmemStorage), "changed")
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	m.backend.wallClock = func() time.Time { return now }
	for path, writes := range map[string][2]map[string]any{
		"config":   {{"pending_limit": 5}, {"pending_limit": 6}},
		"role/web": {{"way_in": "pending", "pcrs": "0"}, {"pcrs": "0,7"}},
	} {
		writeAfterAnHour := func(data map[string]any) any {
			now = now.Add(time.Hour)
			m.write(path, data)
			return m.mustRequest(logical.ReadOperation, path, nil).Data["changed"]
		}
		first := writeAfterAnHour(writes[0])
		if first != formatTime(now) {
			t.Errorf("%s was created at %v, want %s", path, first, formatTime(now))
		}
		if got := writeAfterAnHour(writes[0]); got != first {
			t.Errorf("%s: the same settings moved the time to %v", path, got)
		}
		if got := writeAfterAnHour(writes[1]); got != formatTime(now) {
			t.Errorf("%s was changed at %v, want %s", path, got, formatTime(now))
		}
	}
}
