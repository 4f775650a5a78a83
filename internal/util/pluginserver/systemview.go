// SPDX-License-Identifier: Apache-2.0

package pluginserver

import (
	"sync"
	"sync/atomic"

	"github.com/openbao/openbao/sdk/v2/helper/consts"
	"github.com/openbao/openbao/sdk/v2/logical"
)

// CacheSystemView returns a view that queries OpenBao only once for ReplicationState and
// LocalMount. The SDK calls both in every request, and each call is a gRPC round trip. The cached
// values stay valid, because OpenBao creates a new backend when a node becomes active or standby.
func CacheSystemView(view logical.SystemView) logical.SystemView {
	return &cachedSystemView{SystemView: view, localMount: sync.OnceValue(view.LocalMount)}
}

type cachedSystemView struct {
	logical.SystemView
	replicationState atomic.Uint32
	localMount       func() bool
}

// ReplicationState returns the cached replication state. A zero state is not cached, because the
// SDK also returns zero after an error.
func (v *cachedSystemView) ReplicationState() consts.ReplicationState {
	if cached := v.replicationState.Load(); cached != 0 {
		return consts.ReplicationState(cached)
	}
	state := v.SystemView.ReplicationState()
	v.replicationState.Store(uint32(state))
	return state
}

// LocalMount returns the cached result of the first call, even if that call failed. A wrong value
// is harmless, because it only affects replication between clusters, which OpenBao does not
// support.
func (v *cachedSystemView) LocalMount() bool { return v.localMount() }
