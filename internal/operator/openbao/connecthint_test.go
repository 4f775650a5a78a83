// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"errors"
	"net"
	"net/url"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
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
	t.Setenv("BAO_TOKEN", "test")
	t.Setenv("BAO_MAX_RETRIES", "0")
	hintFor := func(address string) string {
		t.Setenv("BAO_ADDR", address)
		c := Open(t.Context())
		c.VerifiedChains()
		return errhint.Of(c.Err())
	}
	for _, reset := range []bool{false, true} {
		address, listener := startEmptyBalancer(t, reset)
		if hint := hintFor(address); !strings.Contains(hint, "If a load balancer") || !strings.Contains(hint, "sealed") {
			t.Errorf("reset %t: the hint is %q", reset, hint)
		}
		must.OK(t, listener.Close())
		if hint := hintFor(address); !strings.HasSuffix(hint, "BAO_ADDR is right") {
			t.Errorf("the hint for a refused connection is %q", hint)
		}
	}
}

func TestHintNamesProxyWithoutItsPassword(t *testing.T) {
	const proxy = "http://user:hunter2@proxy.example.test:3128"
	failure := &url.Error{Op: "Get", URL: "https://bao.example.test:8200/v1/sys/seal-status", Err: errors.New("refused")}
	for name, tc := range map[string]struct {
		variables map[string]string
		want      string
	}{
		"no proxy":   {nil, "BAO_ADDR is right"},
		"upper case": {map[string]string{"HTTPS_PROXY": proxy}, "in HTTPS_PROXY. To connect directly, add bao.example.test to NO_PROXY."},
		"lower case": {map[string]string{"https_proxy": proxy, "no_proxy": "localhost"}, "in https_proxy. To connect directly, add bao.example.test to no_proxy."},
		"exempt":     {map[string]string{"https_proxy": proxy, "no_proxy": ".example.test"}, "BAO_ADDR is right"},
		"bao's own":  {map[string]string{"BAO_PROXY_ADDR": proxy, "no_proxy": ".example.test"}, "in BAO_PROXY_ADDR. To connect directly, unset"},
	} {
		for _, variable := range []string{"HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy", "BAO_PROXY_ADDR"} {
			t.Setenv(variable, tc.variables[variable])
		}
		if hint := environmentAddress.hint(failure); !strings.Contains(hint, tc.want) || strings.Contains(hint, "hunter2") {
			t.Errorf("%s: the hint is %q", name, hint)
		}
	}
}
