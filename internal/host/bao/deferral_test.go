// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"funlab.casa/omen/internal/shared/overload"
)

// A deferred request is repeated after a delay, beyond the usual retry window but not forever.
func TestDeferredChallengeIsRepeated(t *testing.T) {
	for deferrals, wantErr := range map[int32]bool{5: false, 40: true} {
		synctest.Test(t, func(t *testing.T) {
			network := &pipeNetwork{accepted: make(chan net.Conn), closed: make(chan struct{})}
			var requests atomic.Int32
			n := newUnstartedNode(t, func(w http.ResponseWriter, r *http.Request) {
				if requests.Add(1) <= deferrals {
					errorHandler(http.StatusTooManyRequests, overload.Message)(w, r)
					return
				}
				healthyHandler(w, r)
			})
			_ = n.Listener.Close()
			n.Listener = network
			n.StartTLS()
			client := newClientForNodes(t, n)
			client.timing = defaultTiming
			client.transport.DialContext = network.dial
			_, _, err := client.Challenge(t.Context(), challengeRequest())
			if (err != nil) != wantErr || err != nil && asError(t, err).Permanent() {
				t.Errorf("%d deferrals: got %v after %d requests", deferrals, err, requests.Load())
			}
		})
	}
}
