// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// good is how every unit is after a boot that went well.
var good = map[string]string{debian.AgentService: "active success", debian.UnsealService: "active success", debian.KeylimeAgent: "active success"}

// TestBoot is a machine's life: its first boot, and boots after power cuts, with OpenBao
// there and away. In each, Keylime's agent starts once, and not before it has something
// to start with.
func TestBoot(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	m := newMachine(ctx, t)

	t.Log("the first boot: there is nothing yet")
	m.powerCycle()
	m.Expect(map[string]string{debian.AgentService: "active success", debian.KeylimeAgent: "active success"})
	first := m.WantServed()
	m.WantStarts(1)
	m.Await(debian.AgentService, "new certificates are installed")

	t.Log("a reboot, OpenBao away: sealed keys come back, nobody waits")
	must.OK(m.T, m.Story.World.Bao.Stop())
	m.powerCycle()
	m.Expect(good)
	if m.Held() > 10*time.Second {
		t.Errorf("held for %s", m.Held())
	}
	if again := m.WantServed(); !again.Equal(first) {
		t.Error("another certificate is served")
	}
	m.WantStarts(1)
	m.WantUnsealedOffline()

	t.Log("a reboot with a renewal due, OpenBao away: the old certificate can serve")
	m.certs[0].DNS = nil
	m.configure("")
	m.powerCycle()
	m.Await(debian.AgentService, "the installed certificates are valid")
	if again := m.WantServed(); !again.Equal(first) {
		t.Error("another certificate is served")
	}
	m.WantStarts(1)
	if m.Held() > time.Minute {
		t.Errorf("held for %s", m.Held())
	}
	m.wantSaid("status", "challenge")

	t.Log("a reboot with a renewal due, OpenBao there: it comes first")
	must.OK(m.T, m.Story.World.Bao.Start(ctx))
	m.powerCycle()
	m.Await(debian.AgentService, "new certificates are installed")
	second := m.WantServed()
	if second.Equal(first) || slices.Contains(second.DNSNames, "localhost") {
		t.Errorf("names %v", second.DNSNames)
	}
	m.WantStarts(1)

	t.Log("systemctl restart: services that run are not held up")
	m.Inside("systemctl", "restart", debian.AgentService)
	m.Expect(good)
	if m.WantServed(); m.Starts() != 1 {
		t.Errorf("started %d times", m.Starts())
	}

	t.Log("a power cut in the middle of a renewal, OpenBao away: the set of before is whole when its service starts")
	must.OK(m.T, m.Story.World.Bao.Stop())
	must.OK(m.T, m.container.Cut())
	m.tear()
	must.OK(m.T, m.Story.Auth.TPM.Reboot())
	must.OK(m.T, m.container.Boot(ctx))
	m.Expect(good)
	if again := m.WantServed(); again.Equal(second) {
		t.Error("the set that was cut short is served")
	}
	m.WantStarts(1)
	m.WantUnsealedOffline()

	t.Log("a boot without certificates, OpenBao away: no longer than configured")
	must.OK(m.T, m.container.Cut())
	for _, folder := range []string{filepath.Join(m.container.Root(), "var/lib/omen-agent/keylime"), m.laidDir()} {
		must.OK(m.T, os.RemoveAll(folder))
	}
	m.configure("[boot]\nhold = \"20s\"\n")
	must.OK(m.T, m.Story.Auth.TPM.Reboot())
	must.OK(m.T, m.container.Begin())
	must.OK(m.T, wait.Poll(ctx, func(context.Context) error { return m.container.FindLeader() }))
	m.Await(debian.AgentService, "[boot] hold has elapsed")
	if m.Held() < 20*time.Second || m.Held() > 40*time.Second {
		t.Errorf("held for %s", m.Held())
	}
}

// wantSaid wants a word in what a command of the agent says.
func (m *machine) wantSaid(command, word string) {
	m.T.Helper()
	if said := m.Inside("omen-agent", command); !strings.Contains(said, word) {
		m.T.Errorf("%s does not say %q:\n%s", command, word, said)
	}
}
