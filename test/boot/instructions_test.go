// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// TestProfileSetupInstructions sets up TLS for Debian programs that never had a
// certificate. agent.toml only names the profile. The unit, directory, owner and probe come from
// the profile, and the DNS names from the PKI role.
//
// The host boots without agent.toml, and the test follows only the instructions that "omen-agent
// renew" prints. The suggested lines must make the program serve TLS, and the printed command must
// make omen-agent.service renew from within its sandbox.
//
// Each certificate is renewed three times manually. It is then renewed by the service, after its
// directory was deleted and restored. No client connection may fail.
func TestProfileSetupInstructions(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	h := newTestHostFromArchive(ctx, t, "debian-services.tar")
	var roles []testnet.ProgramRole
	for _, p := range scenarios.Programs() {
		roles = append(roles, testnet.ProgramRole{Name: p.Profile, DNS: []string{p.Profile + "." + testnet.Domain}})
		must.OK(h.T, h.container.RootFS().Chroot(ctx, "systemctl", "disable", p.Unit))
	}
	must.OK(h.T, h.container.RootFS().Chroot(ctx, "systemctl", "disable", debian.KeylimeAgentService, "postgresql.service"))
	must.OK(h.T, os.Remove(filepath.Join(h.container.RootDir(), testnet.AgentConfig)))
	must.OK(h.T, h.Env.Network.Bao.AllowPrograms(ctx, h.Env.Auth.Name, roles...))
	h.powerCycle()
	for _, p := range scenarios.Programs() {
		t.Run(p.Profile, func(t *testing.T) {
			h.T = t
			h.checkProfile(p)
		})
	}
	t.Run("signal", func(t *testing.T) {
		h.T = t
		h.checkNewPrivilegeHint()
	})
}

// checkNewPrivilegeHint edits agent.toml so that it requires a privilege that the running agent
// lacks. It then checks that "omen-agent status" suggests a command that restarts the agent with
// that privilege.
func (h *testHost) checkNewPrivilegeHint() {
	h.T.Helper()
	h.MustRun("systemctl", "start", debian.AgentService)
	head, _, _ := strings.Cut(h.Env.Auth.AgentTOML(nil), "[keylime]")
	config := head + `
[[certificate]]
name = "own"
profile = "general"
usage = "server"
common_name = "own.funlab.casa"
[certificate.files]
folder = "/srv/own"
[certificate.service]
signal = "HUP"
pid_file = "/run/own.pid"
program = "own"
`
	var output string
	must.OK(h.T, wait.Poll(h.Context, func(context.Context) error {
		// Rewrite the file on every attempt, until it is newer than the service's start. File
		// timestamps lag slightly behind the clock that recorded the start.
		h.writeAgentConfig(config)
		output = h.Output("omen-agent", "--output", "json", "status")
		if !strings.Contains(output, "systemctl") {
			return fmt.Errorf("status suggests no command:\n%s", output)
		}
		return nil
	}))
	h.runAgentUnitHint(output)
	must.OK(h.T, wait.Poll(h.Context, func(context.Context) error {
		environ := h.Output("sh", "-c", "cat /proc/$(systemctl show --value --property=MainPID "+debian.AgentService+")/environ")
		if !strings.Contains(environ, "=processes,signals\x00") {
			return fmt.Errorf("the agent's environment lacks the privilege: %q\n%s", environ, h.Journal(debian.AgentService))
		}
		return nil
	}))
}

// runAgentUnitHint runs the systemctl command for omen-agent.service that appears in output.
func (h *testHost) runAgentUnitHint(output string) {
	h.T.Helper()
	h.runPrintedCommand(output, `systemctl [^":]*omen-agent\.service`)
}

// runPrintedCommand runs the first command in output that matches pattern.
func (h *testHost) runPrintedCommand(output, pattern string) {
	h.T.Helper()
	command := regexp.MustCompile(pattern).FindString(output)
	if command == "" {
		h.T.Fatalf("no matching command in the output:\n%s", output)
	}
	h.MustRun("sh", "-ec", command)
}

func (h *testHost) checkProfile(p scenarios.Program) {
	h.T.Helper()
	head, _, _ := strings.Cut(h.Env.Auth.AgentTOML(nil), "[keylime]")
	config := fmt.Sprintf("%s\n[[certificate]]\nname = %q\nprofile = %q\n", head, p.Profile, p.Profile)
	h.writeAgentConfig(config)
	h.MustRun("systemctl", "start", p.Unit)
	ports := h.listeningPorts()

	output := h.MustRun("omen-agent", "renew")
	h.runAgentUnitHint(output)
	info := h.lookupProfile(p.Profile)
	if info.Add != "" {
		_, lines, _ := strings.Cut(info.Add, "\n")
		h.MustRun("sh", "-ec", p.AddConfig, "sh", lines)
		h.runPrintedCommand(output, `systemctl re(?:load|start) \S+\.service`)
	}
	checkServing := func(ctx context.Context) error {
		_, err := h.Env.Network.ServedCertificate(ctx, p.Address)
		current := h.listeningPorts()
		isClosed := func(port string) bool { return !slices.Contains(current, port) }
		if err == nil && slices.ContainsFunc(ports, isClosed) {
			err = fmt.Errorf("the host listens on %v, want at least %v", current, ports)
		}
		return err
	}
	must.OK(h.T, wait.Poll(h.Context, checkServing))

	load := scenarios.StartLoadGenerator(h.Context, h.Env.Network, p)
	for range 3 {
		if output := h.MustRun("omen-agent", "renew"); strings.Contains(output, "not verified") {
			h.T.Errorf("the renewal is not verified:\n%s", output)
		}
	}
	h.MustRun("sh", "-ec", `cp -a "$0" "$0.kept"; rm -r "$0"; mv "$0.kept" "$0"`, filepath.Dir(info.Folder))
	h.writeAgentConfig(config + "ttl = \"12h\"\n")
	h.renewViaDaemon(p)
	handshakes, err := load.Stop()
	if err != nil || handshakes < 20 {
		h.T.Errorf("got %d handshakes and error %v, want at least 20 and no failure", handshakes, err)
	}
	h.MustRun("sh", "-ec", `systemctl stop $(systemctl show --value --property=TriggeredBy "$0") "$0"`, p.Unit)
}

// listeningPorts returns the TCP ports on which the host listens, in hexadecimal. IPv4 and IPv6
// ports are separate entries.
func (h *testHost) listeningPorts() []string {
	h.T.Helper()
	return strings.Fields(h.MustRun("sh", "-c", `awk '$4 == "0A" { sub(/.*:/, "", $2); print FILENAME ":" $2 }' /proc/net/tcp /proc/net/tcp6 | sort -u`))
}

// renewViaDaemon reloads omen-agent.service after a configuration change, waits until the program
// serves a new certificate, and stops the agent.
func (h *testHost) renewViaDaemon(p scenarios.Program) {
	h.T.Helper()
	before, err := h.Env.Network.ServedCertificate(h.Context, p.Address)
	must.OK(h.T, err)
	h.MustRun("systemctl", "reload", debian.AgentService)
	must.OK(h.T, wait.Poll(h.Context, func(ctx context.Context) error {
		current, err := h.Env.Network.ServedCertificate(ctx, p.Address)
		if err == nil && current.Equal(before) {
			err = fmt.Errorf("the service has not renewed:\n%s", h.Journal(debian.AgentService))
		}
		return err
	}))
	h.MustRun("systemctl", "stop", debian.AgentService)
}
