// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestWithoutSystemd: process 1 is a script, which does at boot what the page says for such
// hosts. nginx starts after a reboot, with its sealed key.
func TestWithoutSystemd(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	m := newMachineOf(ctx, t, "debian-services.tar")
	must.OK(m.T, m.Story.World.Bao.AllowPrograms(ctx, m.Story.Auth.Name, testnet.ProgramRole{Name: "nginx", DNS: []string{"web.funlab.casa"}}))
	m.container.Init = "/etc/rc"
	must.OK(m.T, m.container.RootFS().Write("/etc/rc", "#!/bin/sh\n"+atBoot(t)+"touch /run/booted\ntail -f /dev/null\n"))
	must.OK(m.T, os.Chmod(m.container.Root()+"/etc/rc", 0o755))
	head, _, _ := strings.Cut(m.Story.Auth.AgentTOML(nil), "[keylime]")
	m.write(head + "\n[[certificate]]\nname = \"nginx\"\nprofile = \"nginx\"\n[certificate.service]\nreload = [\"/usr/sbin/nginx\", \"-s\", \"reload\"]\n")

	m.powerCycle()
	nginx := scenarios.Programs()[0]
	m.MustRun("sh", "-c", "until grep -q 'new certificates are installed' /var/log/omen-agent.log; do sleep 0.2; done")
	lines, err := scenarios.ToAdd(m.MustRun("omen-agent", "renew"))
	must.OK(m.T, err)
	m.MustRun("sh", "-c", nginx.Add, "sh", lines)
	m.MustRun("nginx", "-s", "reload")
	first := m.served([]scenarios.Program{nginx}, nil)

	must.OK(m.T, m.Story.World.Bao.Stop())
	m.powerCycle()
	if again := m.served([]scenarios.Program{nginx}, nil); !again[0].Equal(first[0]) {
		t.Error("another certificate is served")
	}
	m.MustRun("test", "-L", "/etc/nginx/omen/nginx.pem")
}

// atBoot is what the page has such hosts do.
func atBoot(t *testing.T) string {
	t.Helper()
	page, err := os.ReadFile("../../docs/operate.md")
	if err != nil {
		t.Fatal(err)
	}
	_, after, _ := strings.Cut(string(page), "**Without systemd**")
	_, after, _ = strings.Cut(after, "```sh\n")
	script, _, found := strings.Cut(after, "```")
	if !found {
		t.Fatal("the page has no script for hosts without systemd")
	}
	return strings.TrimRight(script, " ")
}
