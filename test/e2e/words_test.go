// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// TestBuiltinProfilesRenewWithoutDowntime: each program that agent.toml has a word for, as Debian installs it, comes from
// never having had a certificate to three renewals in which no client is refused. The lines
// that its own configuration needs are those that renew says. There is no systemd here: how
// the program is told stands beside the word.
//
// It is not parallel. All hosts share the loopback, so the agent of another test would take these
// programs for its own, and wait for them after they have ended.
func TestBuiltinProfilesRenewWithoutDowntime(t *testing.T) {
	for _, p := range scenarios.Programs() {
		t.Run(p.Word, func(t *testing.T) {
			ctx, env := sharedEnv(t)
			h := env.addProfileHost(ctx, t, p)
			must.Get(h.Must(ctx, "sh", "-c", p.Start))(t)
			t.Cleanup(func() { h.stopProgram(t, p) })

			first := renew(ctx, t, h.Host, 0)
			lines := must.Get(scenarios.ToAdd(first.Stdout))(t)
			must.Get(h.Must(ctx, "sh", "-c", p.Add, "sh", lines))(t)
			must.Get(h.Must(ctx, p.Reload[0], p.Reload[1:]...))(t)
			must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
				_, err := env.World.Served(ctx, p.Address)
				return err
			}))
			for handshakes := int64(0); handshakes < 20 && !t.Failed(); { // a slow machine needs more renewals for them
				handshakes += h.renewUnderLoad(ctx, t, p)
			}
		})
	}
}

// addProfileHost makes a host whose agent.toml says no more of a program than its word, and how it
// is told.
func (env *testEnv) addProfileHost(ctx context.Context, t *testing.T, p scenarios.Program) *testHost {
	t.Helper()
	h := env.addHost(ctx, t, "word-"+p.Word, testnet.Agent)
	head, _, _ := strings.Cut(h.AgentTOML(nil), "[keylime]")
	var reload []string
	for _, arg := range p.Reload {
		reload = append(reload, fmt.Sprintf("%q", arg))
	}
	text := fmt.Sprintf("%s\n[[certificate]]\nname = %q\nprofile = %q\ncommon_name = %q\n[certificate.service]\nreload = [%s]\n",
		head, p.Word, p.Word, h.names.Server[0], strings.Join(reload, ", "))
	must.OK(t, h.WriteFile(testnet.AgentConfig, []byte(text), 0o644))
	return h
}

// stopProgram gives the port free: the hosts of a world share their network.
func (h *testHost) stopProgram(t *testing.T, p scenarios.Program) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	must.Get(h.Must(ctx, "sh", "-c", p.Stop))(t)
	must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
		if _, err := h.env.World.Served(ctx, p.Address); err == nil {
			return errors.New("it serves still")
		}
		return nil
	}))
}

// renewUnderLoad returns how many handshakes clients made meanwhile.
func (h *testHost) renewUnderLoad(ctx context.Context, t *testing.T, p scenarios.Program) int64 {
	t.Helper()
	load := scenarios.NewCrowd(ctx, h.env.World, p.Address)
	before := must.Get(h.env.World.Served(ctx, p.Address))(t)
	for range 3 {
		if result := renew(ctx, t, h.Host, 0); strings.Contains(result.Stdout, "not proven") {
			t.Errorf("in doubt:\n%s", result.Stdout)
		}
		served := must.Get(h.env.World.Served(ctx, p.Address))(t)
		if served.Equal(before) {
			t.Errorf("the certificate of before is served: %x", served.SerialNumber)
		}
		before = served
	}
	handshakes, err := load.Leave()
	if err != nil {
		t.Errorf("%d handshakes, and one was refused: %v", handshakes, err)
	}
	t.Logf("%d handshakes", handshakes)
	return handshakes
}
