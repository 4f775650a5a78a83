// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"testing"

	"github.com/openbao/openbao/sdk/v2/helper/consts"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/testutil/must"
)

// countingSystemView counts the calls that would be round trips to OpenBao in a real plugin.
type countingSystemView struct {
	logical.SystemView
	state           consts.ReplicationState
	stateCalls      int
	localMountCalls int
}

func (view *countingSystemView) ReplicationState() consts.ReplicationState {
	view.stateCalls++
	return view.state
}

func (view *countingSystemView) LocalMount() bool {
	view.localMountCalls++
	return false
}

func TestSystemViewIsCached(t *testing.T) {
	view := &countingSystemView{SystemView: logical.StaticSystemView{}}
	b, err := Factory(t.Context(), &logical.BackendConfig{System: view, StorageView: new(logical.InmemStorage)})
	must.OK(t, err)
	request := func() {
		_, err := b.HandleRequest(t.Context(), &logical.Request{
			Operation: logical.UpdateOperation, Path: challengePath, Storage: new(logical.InmemStorage), Data: map[string]any{},
		})
		if err == nil {
			t.Fatal("an empty request passed")
		}
	}
	// The replication state is still unknown for this request, as it would be after an RPC error.
	request()
	view.state = consts.ReplicationPerformancePrimary
	view.stateCalls = 0
	for range 3 {
		request()
	}
	if view.stateCalls != 1 || view.localMountCalls != 1 {
		t.Errorf("got %d ReplicationState calls after the state was known and %d LocalMount calls, want 1 each", view.stateCalls, view.localMountCalls)
	}
}
