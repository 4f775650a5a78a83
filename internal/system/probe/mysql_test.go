// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"net"
	"testing"

	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/tlstest"
)

// MySQL never blocks the loopback address, so the probe must use it as the source for every local
// destination.
func TestMySQLProbeConnectsFromLoopback(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	nstest.Run(t, "ip", "address", "add", "10.99.0.1/32", "dev", "lo")
	nstest.Run(t, "ip", "address", "add", "fd00::1/128", "dev", "lo")
	ca := testca.New(t, "test CA")
	cert := tlstest.IssueKeyPair(t, ca, "db.test", testca.ServerUsage()...)
	clientAddrs := make(chan net.Addr, 1)
	preamble := func(conn net.Conn) bool {
		clientAddrs <- conn.RemoteAddr()
		return fakeMySQL(mariaDBGreeting)(conn)
	}
	for _, ip := range []string{"127.0.0.1", "10.99.0.1", "::1", "fd00::1"} {
		address := Address(ip, Port(startPreambleServer(t, cert, ip, preamble)))
		err := CheckServed(t.Context(), Target{Address: MySQL + address, Leaf: cert.Leaf, Bundle: ca.Bundle()})
		if err != nil {
			t.Fatalf("%s: %v", ip, err)
		}
		if client := (<-clientAddrs).(*net.TCPAddr); !client.IP.IsLoopback() {
			t.Errorf("%s was probed from %s", ip, client.IP)
		}
	}
}
