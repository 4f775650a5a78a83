// SPDX-License-Identifier: Apache-2.0

package takeover_test

import (
	"context"
	"flag"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) {
	nspawn.ExecIfLauncher()
	if err := flag.Set("test.parallel", "8"); err != nil { // the subtests are idle most of the time
		panic(err)
	}
	testnet.Main(m.Run)
}

// quickScenarios are the scenarios that "make test" runs. Together they cover each server and a
// variety of initial states.
var quickScenarios = []scenario{
	{"nginx", "rsa-only", "reload", "root", "root", "dir", "quick", "sealed"},
	{"apache", "rsa", "script", "root", "root", "symlink", "quick", "sealed"},
	{"haproxy", "other-tool", "reload", "root", "root", "mount", "quick", "sealed"},
	{"postgresql", "ec", "reload", "user", "group", "setgid", "quick", "sealed"},
	{"mosquitto", "rsa", "reload", "drops-root", "account", "dir", "quick", "file"},
	{"python", "omen", "watches", "drops-root", "account", "acl", "quick", "sealed"},
	{"nginx", "plain", "reload", "root", "root", "dir", "quick", "sealed"},
	{"python", "rsa", "restart", "user", "account", "acl", "quick", "file"},
}

// TestTakeoverWithoutSystemd runs each of quickScenarios on its own host without systemd.
func TestTakeoverWithoutSystemd(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	network := newNetwork(ctx, t)
	for i, s := range quickScenarios {
		h := addHost(ctx, t, network, i+1)
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			enter := func(ctx context.Context, args ...string) *exec.Cmd {
				return h.Command(ctx, args[0], args[1:]...)
			}
			r := &runner{testHost: &testHost{command: enter, baseConfig: baseAgentConfig(h)}, T: t, ctx: ctx}
			r.installHelpers()
			r.checkTakeover(newDeployment(s, 21000+i))
		})
	}
}

// newNetwork creates a test network with a running OpenBao server.
func newNetwork(ctx context.Context, t *testing.T) *testnet.Network {
	t.Helper()
	network, err := testnet.New()
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, network.Close()) })
	spire, err := network.AddHost(ctx, testnet.Spire, testnet.SpireIP)
	must.OK(t, err)
	must.OK(t, network.StartOpenBao(ctx, spire, testnet.DefaultHostNames()))
	return network
}

// addHost adds a host to the network, and enrols it in OpenBao.
func addHost(ctx context.Context, t *testing.T, network *testnet.Network, number int) *testnet.Host {
	t.Helper()
	name := fmt.Sprintf("web%d", number)
	h, err := network.AddHost(ctx, name, fmt.Sprintf("10.10.4.%d", number))
	must.OK(t, err)
	must.OK(t, network.Bao.AllowNames(ctx, testnet.HostNames{Host: name, Server: []string{commonName}}))
	must.OK(t, h.WriteAgentConfig(nil))
	id, err := h.ReadIdentity(ctx)
	must.OK(t, err)
	must.OK(t, network.Bao.Enrol(ctx, name, id))
	return h
}

// baseAgentConfig returns the host's agent.toml without any certificates.
func baseAgentConfig(h *testnet.Host) string {
	head, _, _ := strings.Cut(h.AgentTOML(nil), "[keylime]")
	return head
}
