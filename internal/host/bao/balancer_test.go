// SPDX-License-Identifier: Apache-2.0

package bao

import (
	"crypto/x509"
	"net"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// startEmptyBalancer returns the URL of a listener that closes every connection, as HAProxy does without a
// usable node. With reset, the client gets a TCP reset instead of EOF.
func startEmptyBalancer(t *testing.T, reset bool) (address string, listener net.Listener) {
	t.Helper()
	listener = must.Get(net.Listen("tcp", "127.0.0.1:0"))(t)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			_, _ = conn.Read(make([]byte, 16<<10)) // the TLS ClientHello
			if tcp, ok := conn.(*net.TCPConn); ok && reset {
				_ = tcp.SetLinger(0)
			}
			_ = conn.Close()
		}
	}()
	return "https://" + listener.Addr().String(), listener
}

func TestClosedConnectionHintNamesLoadBalancer(t *testing.T) {
	_, ca := newNodeWithCA(t, func(_, _ *x509.Certificate) {})
	hintFor := func(address string) string {
		client := newTestClient(t, Config{Addresses: []string{address}, AuthPath: "auth/tpm", CAFile: ca}).WithoutRetries()
		_, _, err := client.Challenge(t.Context(), challengeRequest())
		return asError(t, err).Hint()
	}
	for _, reset := range []bool{false, true} {
		address, listener := startEmptyBalancer(t, reset)
		if hint := hintFor(address); !strings.Contains(hint, "If a load balancer") || !strings.Contains(hint, "sealed") {
			t.Errorf("reset %t: the hint is %q", reset, hint)
		}
		must.OK(t, listener.Close())
		if hint := hintFor(address); strings.Contains(hint, "load balancer") {
			t.Errorf("the hint for a refused connection is %q", hint)
		}
	}
}
