// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"net"
	"testing"

	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testca"
)

// TestFromLoopback: MySQL never blocks connections from loopback, so they come from there,
// whichever of this host's addresses is asked.
func TestFromLoopback(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	nstest.Run(t, "ip", "address", "add", "10.99.0.1/32", "dev", "lo")
	nstest.Run(t, "ip", "address", "add", "fd00::1/128", "dev", "lo")
	book := testca.New(t, "book")
	own := pair(t, book, "db.test", testca.Server()...)
	from := make(chan net.Addr, 1)
	hello := func(conn net.Conn) bool {
		from <- conn.RemoteAddr()
		return wantsMySQL(mariadb)(conn)
	}
	for _, ip := range []string{"127.0.0.1", "10.99.0.1", "::1", "fd00::1"} {
		address := Address(ip, Port(greeted(t, own, ip, hello)))
		err := Served(t.Context(), Target{Address: MySQL + address, Leaf: own.Leaf, Bundle: book.Bundle()})
		if err != nil {
			t.Fatalf("%s: %v", ip, err)
		}
		if client := (<-from).(*net.TCPAddr); !client.IP.IsLoopback() {
			t.Errorf("%s is asked from %s", ip, client.IP)
		}
	}
}
