// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// TestReleases: on each release of Debian, nginx and PostgreSQL get their first certificate,
// renewals by the service and by hand, and the previous certificate back. They serve after a
// reboot with sealed keys, and after one without the package. Verify and doctor find no problem.
func TestReleases(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	var m *machine
	for _, release := range []struct{ name, archive, postgres string }{
		{"Debian 11", "debian-11.tar", "13"},
		{"Debian 12", "debian-services.tar", "15"},
		{"Debian 13", "debian-13.tar", "17"},
	} {
		if m == nil {
			m = newMachineOf(ctx, t, release.archive)
			must.OK(m.T, m.Story.World.Bao.AllowPrograms(ctx, m.Story.Auth.Name,
				testnet.ProgramRole{Name: "nginx", DNS: []string{"web.funlab.casa"}}, testnet.ProgramRole{Name: "postgresql", DNS: []string{"db.funlab.casa"}}))
		} else {
			must.OK(m.T, m.container.Remove())
			m.install(release.archive)
		}
		t.Run(release.name, func(inner *testing.T) {
			m.T = inner
			defer func() { m.T = t }()
			m.playRelease(release.postgres)
		})
	}
}

// nginxAndPostgreSQL are programs of a Debian with that version of PostgreSQL.
func nginxAndPostgreSQL(version string) (found []scenarios.Program) {
	for _, p := range scenarios.Programs() {
		if p.Word == "nginx" || p.Word == "postgresql" {
			p.Unit, p.Add = strings.ReplaceAll(p.Unit, "15", version), strings.ReplaceAll(p.Add, "15", version)
			found = append(found, p)
		}
	}
	return found
}

func (m *machine) playRelease(postgres string) {
	programs := nginxAndPostgreSQL(postgres)
	must.OK(m.T, m.container.RootFS().Chroot(m.Context, "sh", "-c",
		"cd /etc/systemd/system/multi-user.target.wants && rm -f apache2.service haproxy.service keylime_agent.service omen-agent.service"))
	config, _, _ := strings.Cut(m.Story.Auth.AgentTOML(nil), "[keylime]")
	for _, p := range programs {
		config += fmt.Sprintf("\n[[certificate]]\nname = %q\nprofile = %[1]q\n", p.Word)
	}
	m.write(config)
	m.powerCycle()
	for _, p := range programs {
		lines, err := scenarios.ToAdd(m.MustRun("omen-agent", "renew", "--certificate", p.Word))
		must.OK(m.T, err)
		m.MustRun("sh", "-c", p.Add, "sh", lines)
		m.MustRun("systemctl", "reload", p.Unit)
	}
	m.MustRun("omen-agent", "renew")
	first := m.served(programs, nil)

	m.T.Log("renewed by the service, in its sandbox")
	m.write(strings.ReplaceAll(config, "profile =", "ttl = \"12h\"\nprofile ="))
	m.MustRun("systemctl", "daemon-reload")
	m.MustRun("systemctl", "enable", "--now", debian.AgentService)
	second := m.served(programs, first)
	m.Await(debian.AgentService, "; next renewal at ")
	if said := m.MustRun("omen-agent", "status"); strings.Fields(said)[1] != "OK" {
		m.T.Errorf("status says\n%s", said)
	}
	m.wantSound(programs)

	m.T.Log("rolled back")
	m.MustRun("systemctl", "stop", debian.AgentService)
	m.MustRun("omen-agent", "rollback", "--certificate", "nginx")
	if back := m.served(programs, nil); !back[0].Equal(first[0]) || !back[1].Equal(second[1]) {
		m.T.Error("other certificates are served after a rollback")
	}

	m.T.Log("rebooted with sealed keys")
	m.powerCycle()
	m.wantServing(programs, debian.AgentService, debian.UnsealService)
	m.MustRun("test", "-L", "/etc/nginx/omen/nginx.pem")
	m.wantSound(programs)

	m.T.Log("rebooted without the package")
	if said := m.MustRun("dpkg", "--remove", "omen-agent"); !strings.Contains(said, "nothing renews them any more") {
		m.T.Errorf("the removal says\n%s", said)
	}
	m.powerCycle()
	m.wantServing(programs)

	m.T.Log("installed again, and uninstalled")
	m.MustRun("dpkg", "--install", "/root/omen-agent.deb")
	m.MustRun("systemctl", "stop", debian.AgentService)
	m.MustRun("omen-agent", "uninstall")
	m.MustRun("sh", "-c", "! ls -d /etc/nginx/omen /etc/ssl/postgresql /run/omen-agent/* 2>/dev/null")
}

// wantSound wants verify and doctor to see each certificate served, and to find no problem.
func (m *machine) wantSound(programs []scenarios.Program) {
	m.T.Helper()
	for _, command := range [][]string{{"omen-agent", "verify"}, {"omen-agent", "doctor", "--all"}} {
		said := m.MustRun(command...)
		if strings.Count(said, "installed certificate is served") != len(programs) {
			m.T.Errorf("%s says\n%s", command, said)
		}
	}
}

// wantServing wants the programs to serve, and these units and theirs to have started.
func (m *machine) wantServing(programs []scenarios.Program, units ...string) {
	m.T.Helper()
	states := map[string]string{}
	for _, unit := range units {
		states[unit] = "active success"
	}
	for _, p := range programs {
		states[p.Unit] = "active success"
	}
	m.Expect(states)
	m.served(programs, nil)
}

// served waits until each program serves a certificate that is not among others, and returns
// them in the order of the programs.
func (m *machine) served(programs []scenarios.Program, others []*x509.Certificate) (leaves []*x509.Certificate) {
	m.T.Helper()
	for at, p := range programs {
		ctx, cancel := context.WithTimeout(m.Context, m.Patience)
		must.OK(m.T, wait.Poll(ctx, func(ctx context.Context) error {
			leaf, err := m.Story.World.Served(ctx, p.Address)
			if err == nil && others != nil && leaf.Equal(others[at]) {
				err = errors.New(p.Word + " serves the certificate of before")
			}
			if err == nil {
				leaves = append(leaves, leaf)
			}
			return err
		}))
		cancel()
	}
	return leaves
}
