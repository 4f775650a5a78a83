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
			m.Must(m.Story.World.Bao.AllowPrograms(ctx, m.Story.Auth.Name,
				testnet.ProgramRole{Name: "nginx", DNS: []string{"web.funlab.casa"}}, testnet.ProgramRole{Name: "postgresql", DNS: []string{"db.funlab.casa"}}))
		} else {
			m.Must(m.container.Remove())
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
	m.Must(m.root().Chroot(m.Context, "sh", "-c",
		"cd /etc/systemd/system/multi-user.target.wants && rm -f apache2.service haproxy.service keylime_agent.service omen-agent.service"))
	config, _, _ := strings.Cut(m.Story.Auth.AgentTOML(nil), "[keylime]")
	for _, p := range programs {
		config += fmt.Sprintf("\n[[certificate]]\nname = %q\nprofile = %[1]q\n", p.Word)
	}
	m.write(config)
	m.powerCycle()
	for _, p := range programs {
		lines, err := scenarios.ToAdd(m.must("omen-agent", "renew", "--certificate", p.Word))
		m.Must(err)
		m.must("sh", "-c", p.Add, "sh", lines)
		m.must("systemctl", "reload", p.Unit)
	}
	m.must("omen-agent", "renew")
	first := m.served(programs, nil)

	m.T.Log("renewed by the service, in its sandbox")
	m.write(strings.ReplaceAll(config, "profile =", "ttl = \"12h\"\nprofile ="))
	m.must("systemctl", "daemon-reload")
	m.must("systemctl", "enable", "--now", debian.AgentService)
	second := m.served(programs, first)
	m.Await(debian.AgentService, "; next renewal at ")
	if said := m.must("omen-agent", "status"); strings.Fields(said)[1] != "OK" {
		m.T.Errorf("status says\n%s", said)
	}
	m.wantSound(programs)

	m.T.Log("rolled back")
	m.must("systemctl", "stop", debian.AgentService)
	m.must("omen-agent", "rollback", "--certificate", "nginx")
	if back := m.served(programs, nil); !back[0].Equal(first[0]) || !back[1].Equal(second[1]) {
		m.T.Error("other certificates are served after a rollback")
	}

	m.T.Log("rebooted with sealed keys")
	m.powerCycle()
	m.wantServing(programs, debian.AgentService, debian.UnsealService)
	m.must("test", "-L", "/etc/nginx/omen/nginx.pem")
	m.wantSound(programs)

	m.T.Log("rebooted without the package")
	if said := m.must("dpkg", "--remove", "omen-agent"); !strings.Contains(said, "nothing renews them any more") {
		m.T.Errorf("the removal says\n%s", said)
	}
	m.powerCycle()
	m.wantServing(programs)

	m.T.Log("installed again, and uninstalled")
	m.must("dpkg", "--install", "/root/omen-agent.deb")
	m.must("systemctl", "stop", debian.AgentService)
	m.must("omen-agent", "uninstall")
	m.must("sh", "-c", "! ls -d /etc/nginx/omen /etc/ssl/postgresql /run/omen-agent/* 2>/dev/null")
}

// wantSound wants verify and doctor to see each certificate served, and to find no problem.
func (m *machine) wantSound(programs []scenarios.Program) {
	m.T.Helper()
	for _, command := range [][]string{{"omen-agent", "verify"}, {"omen-agent", "doctor", "--all"}} {
		said := m.must(command...)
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
		m.Must(wait.Poll(ctx, func(ctx context.Context) error {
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
