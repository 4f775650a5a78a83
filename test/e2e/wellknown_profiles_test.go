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

// TestBuiltinProfilesRenewWithoutDowntime tests each built-in profile against the program as Debian
// packages it. The program starts without a certificate, and gets only the configuration lines that
// "omen-agent renew" suggests. It must then go through three renewals without failing a TLS
// handshake. The test hosts have no systemd, so agent.toml also specifies the reload command.
//
// The test is not parallel. All hosts share the loopback interface, so omen-agent in another test
// would mistake these programs for its own services, and wait for them after they have exited.
func TestBuiltinProfilesRenewWithoutDowntime(t *testing.T) {
	for _, p := range scenarios.Programs() {
		t.Run(p.Profile, func(t *testing.T) {
			ctx, env := sharedEnv(t)
			h := env.addProfileHost(ctx, t, p)
			must.Get(h.MustRun(ctx, "sh", "-c", p.Start))(t)
			t.Cleanup(func() { h.stopProgram(t, p) })

			renew(ctx, t, h.Host, 0)
			lines := must.Get(scenarios.ExampleConfig(ctx, h.Host, p.Profile))(t)
			must.Get(h.MustRun(ctx, "sh", "-c", p.AddConfig, "sh", lines))(t)
			must.Get(h.MustRun(ctx, p.Reload[0], p.Reload[1:]...))(t)
			must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
				_, err := env.Network.ServedCertificate(ctx, p.Address)
				return err
			}))
			// Repeat until the clients have made enough handshakes, which takes more renewals on a
			// slow machine.
			for handshakes := int64(0); handshakes < 20 && !t.Failed(); {
				handshakes += h.renewUnderLoad(ctx, t, p)
			}
		})
	}
}

// addProfileHost creates a host whose agent.toml has one certificate with only a profile, a common
// name and a reload command.
func (env *testEnv) addProfileHost(ctx context.Context, t *testing.T, p scenarios.Program) *testHost {
	t.Helper()
	h := env.addHost(ctx, t, "word-"+p.Profile, testnet.Agent)
	head, _, _ := strings.Cut(h.AgentTOML(nil), "[keylime]")
	var reload []string
	for _, arg := range p.Reload {
		reload = append(reload, fmt.Sprintf("%q", arg))
	}
	text := fmt.Sprintf("%s\n[[certificate]]\nname = %q\nprofile = %q\ncommon_name = %q\n[certificate.service]\nreload = [%s]\n",
		head, p.Profile, p.Profile, h.names.Server[0], strings.Join(reload, ", "))
	must.OK(t, h.WriteFile(testnet.AgentConfig, []byte(text), 0o644))
	return h
}

// stopProgram stops p and waits until it no longer serves its port. Other tests may need the port,
// because all hosts share one network.
func (h *testHost) stopProgram(t *testing.T, p scenarios.Program) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	must.Get(h.MustRun(ctx, "sh", "-c", p.Stop))(t)
	must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
		if _, err := h.env.Network.ServedCertificate(ctx, p.Address); err == nil {
			return errors.New("the service still accepts connections")
		}
		return nil
	}))
}

// renewUnderLoad renews three times while clients keep connecting, and returns the number of TLS
// handshakes that they made.
func (h *testHost) renewUnderLoad(ctx context.Context, t *testing.T, p scenarios.Program) int64 {
	t.Helper()
	load := scenarios.StartLoadGenerator(ctx, h.env.Network, p)
	before := must.Get(h.env.Network.ServedCertificate(ctx, p.Address))(t)
	for range 3 {
		if result := renew(ctx, t, h.Host, 0); strings.Contains(result.Stdout, "not verified") {
			t.Errorf("the renewal was not verified:\n%s", result.Stdout)
		}
		served := must.Get(h.env.Network.ServedCertificate(ctx, p.Address))(t)
		if served.Equal(before) {
			t.Errorf("the previous certificate is still served: %x", served.SerialNumber)
		}
		before = served
	}
	handshakes, err := load.Stop()
	if err != nil {
		t.Errorf("a handshake failed among %d: %v", handshakes, err)
	}
	t.Logf("%d handshakes", handshakes)
	return handshakes
}
