// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"testing"
	"time"
)

func TestExpiredLeaseDoesNotTakeOverLock(t *testing.T) {
	for remaining, wantRelease := range map[time.Duration]bool{time.Hour: true, -time.Second: false} {
		server := &fakeLockServer{revision: 9, busy: true, drop: func(int) (bool, bool) { return false, false }}
		c := connectToHandler(t, server)
		l := &lease{client: c, revision: 7, revisionUncertain: true, expiry: time.Now().Add(remaining)}
		err := l.write(c, Fields{"done": true})
		if _, busy, _ := server.state(); busy == wantRelease {
			t.Errorf("with %s remaining, the lock is busy: %t (%v)", remaining, busy, err)
		}
	}
}

func TestRefusedLeaseDoesNotTakeOverLock(t *testing.T) {
	server := &fakeLockServer{revision: 9, busy: true, drop: func(int) (bool, bool) { return false, false }}
	l := &lease{client: connectToHandler(t, server), revision: 7, expiry: time.Now().Add(time.Hour)}
	err := l.writeWithRetry(t.Context(), time.Minute, true)
	if _, busy, writes := server.state(); err == nil || !busy || writes != 1 {
		t.Errorf("after %d writes, the lock is busy: %t (%v)", writes, busy, err)
	}
}
