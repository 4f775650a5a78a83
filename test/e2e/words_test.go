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

// TestWords: each program that agent.toml has a word for, as Debian installs it, comes from
// never having had a certificate to three renewals in which no client is refused. The lines
// that its own configuration needs are those that renew says. There is no systemd here: how
// the program is told stands beside the word.
//
// It is not parallel. All hosts share the loopback, so the agent of another test would take these
// programs for its own, and wait for them after they have ended.
func TestWords(t *testing.T) {
	for _, p := range scenarios.Programs() {
		t.Run(p.Word, func(t *testing.T) {
			ctx, l := shared(t)
			m := l.addWord(ctx, t, p)
			must.Get(m.Must(ctx, "sh", "-c", p.Start))(t)
			t.Cleanup(func() { m.end(t, p) })

			first := renew(ctx, t, m.Host, 0)
			lines := must.Get(scenarios.ToAdd(first.Stdout))(t)
			must.Get(m.Must(ctx, "sh", "-c", p.Add, "sh", lines))(t)
			must.Get(m.Must(ctx, p.Reload[0], p.Reload[1:]...))(t)
			must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
				_, err := l.World.Served(ctx, p.Address)
				return err
			}))
			for hands := int64(0); hands < 20 && !t.Failed(); { // a slow machine needs more renewals for them
				hands += m.renewThrice(ctx, t, p)
			}
		})
	}
}

// addWord makes a host whose agent.toml says no more of a program than its word, and how it
// is told.
func (l *lab) addWord(ctx context.Context, t *testing.T, p scenarios.Program) *machine {
	t.Helper()
	m := l.add(ctx, t, "word-"+p.Word, testnet.Agent)
	head, _, _ := strings.Cut(m.AgentTOML(nil), "[keylime]")
	var reload []string
	for _, word := range p.Reload {
		reload = append(reload, fmt.Sprintf("%q", word))
	}
	text := fmt.Sprintf("%s\n[[certificate]]\nname = %q\nprofile = %q\ncommon_name = %q\n[certificate.service]\nreload = [%s]\n",
		head, p.Word, p.Word, m.names.Server[0], strings.Join(reload, ", "))
	must.OK(t, m.WriteFile(testnet.AgentConfig, []byte(text), 0o644))
	return m
}

// end gives the port free: the hosts of a world share their network.
func (m *machine) end(t *testing.T, p scenarios.Program) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	must.Get(m.Must(ctx, "sh", "-c", p.Stop))(t)
	must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
		if _, err := m.lab.World.Served(ctx, p.Address); err == nil {
			return errors.New("it serves still")
		}
		return nil
	}))
}

// renewThrice returns how many handshakes clients made meanwhile.
func (m *machine) renewThrice(ctx context.Context, t *testing.T, p scenarios.Program) int64 {
	t.Helper()
	crowd := scenarios.NewCrowd(ctx, m.lab.World, p.Address)
	before := must.Get(m.lab.World.Served(ctx, p.Address))(t)
	for range 3 {
		if said := renew(ctx, t, m.Host, 0); strings.Contains(said.Stdout, "not proven") {
			t.Errorf("in doubt:\n%s", said.Stdout)
		}
		now := must.Get(m.lab.World.Served(ctx, p.Address))(t)
		if now.Equal(before) {
			t.Errorf("the certificate of before is served: %x", now.SerialNumber)
		}
		before = now
	}
	hands, err := crowd.Leave()
	if err != nil {
		t.Errorf("%d handshakes, and one was refused: %v", hands, err)
	}
	t.Logf("%d handshakes", hands)
	return hands
}
