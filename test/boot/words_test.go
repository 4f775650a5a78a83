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

// TestWords: a machine with a program of Debian that never had a certificate, and of which
// agent.toml says three lines: unit, folder, owner and probe are as the word has them, names
// are the PKI role's. The machine has no agent.toml when it boots, and no more is typed than
// renew says: what it says to add makes the program serve, and the command beside it has the
// service renew, in the sandbox that it has by then. Each program is renewed three times by hand
// and once by the service, after its folder was deleted and put back, and no client is refused.
func TestWords(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	m := newMachineOf(ctx, t, "debian-services.tar")
	var roles []testnet.ProgramRole
	for _, p := range scenarios.Programs() {
		roles = append(roles, testnet.ProgramRole{Name: p.Word, DNS: []string{p.Word + "." + testnet.Domain}})
		must.OK(m.T, m.container.RootFS().Chroot(ctx, "systemctl", "disable", p.Unit))
	}
	must.OK(m.T, m.container.RootFS().Chroot(ctx, "systemctl", "disable", debian.KeylimeAgent, "postgresql.service"))
	must.OK(m.T, os.Remove(filepath.Join(m.container.Root(), testnet.AgentConfig)))
	must.OK(m.T, m.Story.World.Bao.AllowPrograms(ctx, m.Story.Auth.Name, roles...))
	m.powerCycle()
	for _, p := range scenarios.Programs() {
		t.Run(p.Word, func(t *testing.T) {
			m.T = t
			m.serveByWord(p)
		})
	}
	t.Run("signal", func(t *testing.T) {
		m.T = t
		m.needMore()
	})
}

// needMore has agent.toml need a right that the running agent was not given. What status says to
// type makes the agent another process, which has it.
func (m *machine) needMore() {
	m.T.Helper()
	m.MustRun("systemctl", "start", debian.AgentService)
	head, _, _ := strings.Cut(m.Story.Auth.AgentTOML(nil), "[keylime]")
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
	var said string
	must.OK(m.T, wait.Poll(m.Context, func(context.Context) error {
		m.write(config) // the clock of files is a little behind the one by which the service was started
		if said = m.Inside("omen-agent", "--output", "json", "status"); !strings.Contains(said, "systemctl") {
			return fmt.Errorf("status names no command:\n%s", said)
		}
		return nil
	}))
	m.typeHint(said)
	must.OK(m.T, wait.Poll(m.Context, func(context.Context) error {
		given := m.Inside("sh", "-c", "cat /proc/$(systemctl show --value --property=MainPID "+debian.AgentService+")/environ")
		if !strings.Contains(given, "=processes,signals\x00") {
			return fmt.Errorf("it was given %q:\n%s", given, m.Journal(debian.AgentService))
		}
		return nil
	}))
}

// typeHint types the command for the agent's unit that the agent names.
func (m *machine) typeHint(said string) {
	m.T.Helper()
	m.typeTold(said, `systemctl [^":]*omen-agent\.service`)
}

// typeTold types the command of this form that a text names.
func (m *machine) typeTold(said, form string) {
	m.T.Helper()
	command := regexp.MustCompile(form).FindString(said)
	if command == "" {
		m.T.Fatalf("it names no command:\n%s", said)
	}
	m.MustRun("sh", "-ec", command)
}

func (m *machine) serveByWord(p scenarios.Program) {
	m.T.Helper()
	head, _, _ := strings.Cut(m.Story.Auth.AgentTOML(nil), "[keylime]")
	config := fmt.Sprintf("%s\n[[certificate]]\nname = %q\nprofile = %q\n", head, p.Word, p.Word)
	m.write(config)
	m.MustRun("systemctl", "start", p.Unit)
	ports := m.ports()

	said := m.MustRun("omen-agent", "renew")
	m.typeHint(said)
	known := m.known(p.Word)
	if known.Add != "" {
		lines, err := scenarios.ToAdd(said)
		must.OK(m.T, err)
		m.MustRun("sh", "-ec", p.Add, "sh", lines)
		m.typeTold(said, `systemctl re(?:load|start) \S+\.service`)
	}
	served := func(ctx context.Context) error {
		_, err := m.Story.World.Served(ctx, p.Address)
		if now := m.ports(); err == nil && slices.ContainsFunc(ports, func(port string) bool { return !slices.Contains(now, port) }) {
			err = fmt.Errorf("it listens on %v, no longer on %v", now, ports)
		}
		return err
	}
	must.OK(m.T, wait.Poll(m.Context, served))

	crowd := scenarios.NewCrowd(m.Context, m.Story.World, p.Address)
	for range 3 {
		if said := m.MustRun("omen-agent", "renew"); strings.Contains(said, "not proven") {
			m.T.Errorf("in doubt:\n%s", said)
		}
	}
	m.MustRun("sh", "-ec", `cp -a "$0" "$0.kept"; rm -r "$0"; mv "$0.kept" "$0"`, filepath.Dir(known.Folder))
	m.write(config + "ttl = \"12h\"\n")
	m.renewByService(p)
	if hands, err := crowd.Leave(); err != nil && !p.Refusals || hands < 20 {
		m.T.Errorf("%d handshakes, and one was refused: %v", hands, err)
	}
	m.MustRun("sh", "-ec", `systemctl stop $(systemctl show --value --property=TriggeredBy "$0") "$0"`, p.Unit)
}

// ports returns the TCP ports that programs of the machine listen on, in hexadecimal, apart for IPv4
// and IPv6.
func (m *machine) ports() []string {
	m.T.Helper()
	return strings.Fields(m.MustRun("sh", "-c", `awk '$4 == "0A" { sub(/.*:/, "", $2); print FILENAME ":" $2 }' /proc/net/tcp /proc/net/tcp6 | sort -u`))
}

// renewByService has the agent's unit find another configuration than was renewed for.
func (m *machine) renewByService(p scenarios.Program) {
	m.T.Helper()
	before, err := m.Story.World.Served(m.Context, p.Address)
	must.OK(m.T, err)
	m.MustRun("systemctl", "reload", debian.AgentService)
	must.OK(m.T, wait.Poll(m.Context, func(ctx context.Context) error {
		now, err := m.Story.World.Served(ctx, p.Address)
		if err == nil && now.Equal(before) {
			err = fmt.Errorf("the service has not renewed:\n%s", m.Journal(debian.AgentService))
		}
		return err
	}))
	m.MustRun("systemctl", "stop", debian.AgentService)
}
