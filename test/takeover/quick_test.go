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
	nspawn.Become()
	if err := flag.Set("test.parallel", "8"); err != nil { // they wait, most of the time
		panic(err)
	}
	testnet.Main(m.Run)
}

// quickSituations run with make test. Each is of another kind, and of another server where
// there is one.
var quickSituations = []situation{
	{"nginx", "rsa-only", "reload", "root", "root", "folder", "quick", "sealed"},
	{"apache", "rsa", "script", "root", "root", "link", "quick", "sealed"},
	{"haproxy", "agent", "reload", "root", "root", "mount", "quick", "sealed"},
	{"postgresql", "ec", "reload", "user", "group", "setgid", "quick", "sealed"},
	{"mosquitto", "rsa", "reload", "becomes", "account", "folder", "quick", "file"},
	{"own", "ours", "itself", "becomes", "account", "acl", "quick", "sealed"},
	{"nginx", "plain", "reload", "root", "root", "folder", "quick", "sealed"},
	{"own", "rsa", "restart", "user", "account", "acl", "quick", "file"},
}

// TestQuick plays them on hosts without systemd, one host each.
func TestQuick(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	w := newWorld(ctx, t)
	for at, s := range quickSituations {
		h := addHost(ctx, t, w, at+1)
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			enter := func(ctx context.Context, arguments ...string) *exec.Cmd {
				return h.Command(ctx, arguments[0], arguments[1:]...)
			}
			p := &player{machine: &machine{enter: enter, head: headOf(h)}, T: t, ctx: ctx}
			p.prepare()
			p.play(newSetting(s, 21000+at))
		})
	}
}

// newWorld makes a world with an OpenBao.
func newWorld(ctx context.Context, t *testing.T) *testnet.World {
	t.Helper()
	w, err := testnet.New()
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, w.Close()) })
	spire, err := w.AddHost(ctx, testnet.Spire, testnet.SpireIP)
	must.OK(t, err)
	must.OK(t, w.StartOpenBao(ctx, spire, testnet.StoryNames()))
	return w
}

// addHost adds a host that OpenBao knows.
func addHost(ctx context.Context, t *testing.T, w *testnet.World, number int) *testnet.Host {
	t.Helper()
	name := fmt.Sprintf("web%d", number)
	h, err := w.AddHost(ctx, name, fmt.Sprintf("10.10.4.%d", number))
	must.OK(t, err)
	must.OK(t, w.Bao.AllowNames(ctx, testnet.HostNames{Host: name, Server: []string{commonName}}))
	must.OK(t, h.WriteAgentConfig(nil))
	id, err := h.Identify(ctx)
	must.OK(t, err)
	must.OK(t, w.Bao.Enrol(ctx, name, id))
	return h
}

// headOf is agent.toml of a host without certificates.
func headOf(h *testnet.Host) string {
	head, _, _ := strings.Cut(h.AgentTOML(nil), "[keylime]")
	return head
}
