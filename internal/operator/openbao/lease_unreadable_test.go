// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"net/http"
	"sync/atomic"
	"testing"
	"time"
)

func TestUncertainLeaseDoesNotWriteUnreadableLock(t *testing.T) {
	for _, status := range []int{http.StatusNotFound, http.StatusForbidden} {
		var wrote atomic.Bool
		c := connectToHandler(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodGet {
				wrote.Store(true)
			}
			http.Error(w, `{"errors": []}`, status)
		}))
		l := &lease{client: c, revision: 7, revisionUncertain: true, expiry: time.Now().Add(time.Hour)}
		if err := l.write(c, Fields{"done": true}); err == nil || wrote.Load() {
			t.Errorf("status %d: the lock was written: %t (%v)", status, wrote.Load(), err)
		}
	}
}
