// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"net"
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestSocketIsRemovedOnlyIfConnectionIsRefused(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "socket")
	conn := must.Get(net.ListenPacket("unixgram", socket))(t) // connecting fails with EPROTOTYPE
	if err := removeStaleSocket(socket); err == nil {
		t.Error("a socket that is in use counts as stale")
	}
	must.OK(t, conn.Close())
	must.Get(os.Lstat(socket))(t)
	must.OK(t, removeStaleSocket(socket))
	if _, err := os.Lstat(socket); err == nil {
		t.Error("the stale socket is still there")
	}
}
