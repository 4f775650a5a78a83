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

// TestCertificateLifecycleOnDebianReleases installs, renews and rolls back certificates for
// nginx and PostgreSQL. Both programs must serve TLS after a reboot with sealed keys, and after a
// reboot with the package removed. "omen-agent verify" and "omen-agent doctor" must find no
// problem.
func TestCertificateLifecycleOnDebianReleases(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	var h *testHost
	for _, release := range []struct{ name, archive, postgresVersion string }{
		{"Debian 11", "debian-11.tar", "13"},
		{"Debian 12", "debian-services.tar", "15"},
		{"Debian 13", "debian-13.tar", "17"},
	} {
		if h == nil {
			h = newTestHostFromArchive(ctx, t, release.archive)
			must.OK(h.T, h.Env.Network.Bao.AllowPrograms(ctx, h.Env.Auth.Name,
				testnet.ProgramRole{Name: "nginx", DNS: []string{"web.funlab.casa"}}, testnet.ProgramRole{Name: "postgresql", DNS: []string{"db.funlab.casa"}}))
		} else {
			h.reinstall(release.archive)
		}
		t.Run(release.name, func(inner *testing.T) {
			h.T = inner
			defer func() { h.T = t }()
			h.checkLifecycle(release.postgresVersion)
		})
	}
}

// nginxAndPostgreSQL returns both programs, adjusted for the given PostgreSQL version.
func nginxAndPostgreSQL(version string) (programs []scenarios.Program) {
	for _, p := range scenarios.Programs() {
		if p.Profile == "nginx" || p.Profile == "postgresql" {
			p.Unit = strings.ReplaceAll(p.Unit, "15", version)
			p.AddConfig = strings.ReplaceAll(p.AddConfig, "15", version)
			programs = append(programs, p)
		}
	}
	return programs
}

func (h *testHost) checkLifecycle(postgresVersion string) {
	programs := nginxAndPostgreSQL(postgresVersion)
	must.OK(h.T, h.container.RootFS().Chroot(h.Context, "sh", "-c",
		"cd /etc/systemd/system/multi-user.target.wants && rm -f apache2.service haproxy.service keylime_agent.service omen-agent.service"))
	config, _, _ := strings.Cut(h.Env.Auth.AgentTOML(nil), "[keylime]")
	for _, p := range programs {
		config += fmt.Sprintf("\n[[certificate]]\nname = %q\nprofile = %[1]q\n", p.Profile)
	}
	h.writeAgentConfig(config)
	h.powerCycle()
	for _, p := range programs {
		h.MustRun("omen-agent", "renew", "--certificate", p.Profile)
		_, lines, _ := strings.Cut(h.lookupProfile(p.Profile).Add, "\n")
		h.MustRun("sh", "-c", p.AddConfig, "sh", lines)
		h.MustRun("systemctl", "reload", p.Unit)
	}
	h.MustRun("omen-agent", "renew")
	first := h.waitForCertificates(programs, nil)

	h.T.Log("renew from the service's sandbox")
	h.writeAgentConfig(strings.ReplaceAll(config, "profile =", "ttl = \"12h\"\nprofile ="))
	h.MustRun("systemctl", "daemon-reload")
	h.MustRun("systemctl", "enable", "--now", debian.AgentService)
	second := h.waitForCertificates(programs, first)
	h.WaitForJournal(debian.AgentService, "; next renewal at ")
	if output := h.MustRun("omen-agent", "status"); strings.Fields(output)[1] != "OK" {
		h.T.Errorf("status is not OK:\n%s", output)
	}
	h.wantVerifyAndDoctorPass(programs)

	h.T.Log("roll back")
	h.MustRun("systemctl", "stop", debian.AgentService)
	h.MustRun("omen-agent", "rollback", "--certificate", "nginx")
	if restored := h.waitForCertificates(programs, nil); !restored[0].Equal(first[0]) || !restored[1].Equal(second[1]) {
		h.T.Error("the wrong certificates are served after a rollback")
	}

	h.T.Log("reboot with sealed keys")
	h.powerCycle()
	h.wantServing(programs, debian.AgentService, debian.UnsealService)
	h.MustRun("test", "-L", "/etc/nginx/omen/nginx.pem")
	h.wantVerifyAndDoctorPass(programs)

	h.T.Log("reboot without the package")
	if output := h.MustRun("dpkg", "--remove", "omen-agent"); !strings.Contains(output, "they will no longer be renewed") {
		h.T.Errorf("removing the package prints no warning:\n%s", output)
	}
	h.powerCycle()
	h.wantServing(programs)

	h.T.Log("reinstall the package and uninstall the certificates")
	h.MustRun("dpkg", "--install", "/root/omen-agent.deb")
	h.MustRun("systemctl", "stop", debian.AgentService)
	h.MustRun("omen-agent", "uninstall")
	h.MustRun("sh", "-c", "! ls -d /etc/nginx/omen /etc/ssl/postgresql /run/omen-agent/* 2>/dev/null")
}

// wantVerifyAndDoctorPass checks that "omen-agent verify" and "omen-agent doctor" succeed, and that
// they report each program's certificate as served.
func (h *testHost) wantVerifyAndDoctorPass(programs []scenarios.Program) {
	h.T.Helper()
	for _, command := range [][]string{{"omen-agent", "verify"}, {"omen-agent", "doctor", "--all"}} {
		output := h.MustRun(command...)
		if strings.Count(output, "installed certificate is served") != len(programs) {
			h.T.Errorf("%s does not report every certificate as served:\n%s", command, output)
		}
	}
}

// wantServing checks that the programs serve TLS, and that their units and the additional units are
// active.
func (h *testHost) wantServing(programs []scenarios.Program, units ...string) {
	h.T.Helper()
	states := map[string]string{}
	for _, unit := range units {
		states[unit] = "active success"
	}
	for _, p := range programs {
		states[p.Unit] = "active success"
	}
	h.CheckUnitStates(states)
	h.waitForCertificates(programs, nil)
}

// waitForCertificates waits until each program serves a certificate, and returns the certificates
// in the order of programs. If previous is not nil, each certificate must differ from the one at
// the same index.
func (h *testHost) waitForCertificates(programs []scenarios.Program, previous []*x509.Certificate) (leaves []*x509.Certificate) {
	h.T.Helper()
	for i, p := range programs {
		wait.ForSuccess(h.T, h.Timeout, func(ctx context.Context) error {
			leaf, err := h.Env.Network.ServedCertificate(ctx, p.Address)
			if err == nil && previous != nil && leaf.Equal(previous[i]) {
				err = errors.New(p.Profile + " still serves the previous certificate")
			}
			if err == nil {
				leaves = append(leaves, leaf)
			}
			return err
		})
	}
	return leaves
}
