// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestSealedKeySurvivesRebootWithoutSystemd uses the documented boot script as PID 1. After a
// reboot, nginx must start with its sealed key.
func TestSealedKeySurvivesRebootWithoutSystemd(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	h := newTestHostFromArchive(ctx, t, "debian-services.tar")
	must.OK(h.T, h.Env.Network.Bao.AllowPrograms(ctx, h.Env.Auth.Name, testnet.ProgramRole{Name: "nginx", DNS: []string{"web.funlab.casa"}}))
	h.container.Init = "/etc/rc"
	must.OK(h.T, h.container.RootFS().WriteFile("/etc/rc", "#!/bin/sh\n"+documentedBootScript(t)+"touch /run/booted\ntail -f /dev/null\n"))
	must.OK(h.T, os.Chmod(h.container.RootDir()+"/etc/rc", 0o755))
	head, _, _ := strings.Cut(h.Env.Auth.AgentTOML(nil), "[keylime]")
	h.writeAgentConfig(head + "\n[[certificate]]\nname = \"nginx\"\nprofile = \"nginx\"\n[certificate.service]\nreload = [\"/usr/sbin/nginx\", \"-s\", \"reload\"]\n")

	h.powerCycle()
	nginx := scenarios.Programs()[0]
	h.MustRun("sh", "-c", "until grep -q 'new certificates are installed' /var/log/omen-agent.log; do sleep 0.2; done")
	lines, err := scenarios.ParseSuggestedConfig(h.MustRun("omen-agent", "renew"))
	must.OK(h.T, err)
	h.MustRun("sh", "-c", nginx.AddConfig, "sh", lines)
	h.MustRun("nginx", "-s", "reload")
	first := h.waitForCertificates([]scenarios.Program{nginx}, nil)

	must.OK(h.T, h.Env.Network.Bao.Stop())
	h.powerCycle()
	if served := h.waitForCertificates([]scenarios.Program{nginx}, nil); !served[0].Equal(first[0]) {
		t.Error("a different certificate is served")
	}
	h.MustRun("test", "-L", "/etc/nginx/omen/nginx.pem")
}

// documentedBootScript returns the script from docs/reference/agent-toml.md.
func documentedBootScript(t *testing.T) string {
	t.Helper()
	doc, err := mdtest.ReadPage("../../docs/reference/agent-toml.md#run-omen-agent-without-systemd")
	must.OK(t, err)
	_, after, _ := strings.Cut(string(doc), "## Boot script")
	_, after, _ = strings.Cut(after, "```sh\n")
	script, _, ok := strings.Cut(after, "```")
	if !ok {
		t.Fatal("docs/reference/agent-toml.md#run-omen-agent-without-systemd has no boot script")
	}
	return strings.TrimRight(script, " ")
}
