// SPDX-License-Identifier: Apache-2.0

package testnet_test

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestFakeAgentStartupFailures checks that the fake agent fails to start in the
// same cases as the Rust agent: if only root can read its key, or if a drop-in is not valid TOML.
func TestFakeAgentStartupFailures(t *testing.T) {
	ctx, n := newTestNetwork(t)
	auth := n.Host(testnet.Auth)
	must.OK(t, n.InstallKeylime(ctx, auth, testnet.Agent))
	command := "cd /var/lib/keylime && mkdir cv_ca && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes" +
		" -subj /CN=x -keyout server-private.pem -out server-cert.crt && cp server-cert.crt cv_ca/cacert.crt && chmod 0600 server-private.pem"
	must.Get(auth.MustRun(ctx, "sh", "-c", command))(t)
	checkFakeAgentFails(ctx, t, auth, "permission denied")
	must.Get(auth.MustRun(ctx, "chown", "keylime", "/var/lib/keylime/server-private.pem"))(t)
	process, err := auth.Start("/var/log/keylime/agent.log", "/usr/bin/keylime_agent")
	must.OK(t, err)
	must.OK(t, process.WaitForPort(ctx, net.JoinHostPort(testnet.AuthIP, "9002")))
	must.OK(t, process.Stop(5*time.Second))
	must.OK(t, auth.WriteFile("/etc/keylime/agent.conf.d/.50-omen.conf.tmp", []byte("[agent\n"), 0o644))
	checkFakeAgentFails(ctx, t, auth, ".50-omen.conf.tmp")
}

func checkFakeAgentFails(ctx context.Context, t *testing.T, h *testnet.Host, want string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	result, err := h.Run(ctx, "/usr/bin/keylime_agent")
	must.OK(t, err)
	if result.Code != 1 || !strings.Contains(result.Stderr, want) || !strings.Contains(result.Stderr, "stands in") {
		t.Errorf("the fake agent exited with %d, without %q:\n%s", result.Code, want, result.Stderr)
	}
}
