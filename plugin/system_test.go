// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"testing"

	"github.com/openbao/openbao/sdk/v2/helper/consts"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/testutil/must"
)

// questions counts what a request asks OpenBao over the plugin's connection.
type questions struct {
	logical.SystemView
	state  consts.ReplicationState
	asked  int
	mounts int
}

func (q *questions) ReplicationState() consts.ReplicationState {
	q.asked++
	return q.state
}

func (q *questions) LocalMount() bool {
	q.mounts++
	return false
}

func TestAsksOpenBaoOnce(t *testing.T) {
	q := &questions{SystemView: logical.StaticSystemView{}}
	made, err := Factory(t.Context(), &logical.BackendConfig{System: q, StorageView: new(logical.InmemStorage)})
	must.OK(t, err)
	request := func() {
		_, err := made.HandleRequest(t.Context(), &logical.Request{
			Operation: logical.UpdateOperation, Path: challengePath, Storage: new(logical.InmemStorage), Data: map[string]any{},
		})
		if err == nil {
			t.Fatal("an empty request passed")
		}
	}
	request() // no answer yet, as after an error
	q.state, q.asked = consts.ReplicationPerformancePrimary, 0
	for range 3 {
		request()
	}
	if q.asked != 1 || q.mounts != 1 {
		t.Errorf("four requests asked %d times for the node's part since it was known, and %d times about the mount, want once each", q.asked, q.mounts)
	}
}
