// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A programSetup program has a script for its own configuration. Its argument are the lines to add, which
// are already in the file that the first of them calls new. All else is what omen-agent programs says.
type programSetup struct{ profile, addScript string }

// programSetups are those of debian-programs.tar, and OpenBao.
var programSetups = []programSetup{
	{"bind", `printf '%s\n' "$1" | tail -n +2 | sed -i '/^options {/r /dev/stdin' /etc/bind/named.conf.options && printf '%s\n' "$1" | head -n 1 >>/etc/bind/named.conf`},
	{"caddy", `printf '{\ndefault_sni caddy.funlab.casa\n}\n:443 {\n%s\nrespond 204\n}\n' "$1" >/etc/caddy/Caddyfile`},
	{"cockpit", ""},
	{"docker-registry", `sed -i "s|^http:|&\n  $1|" /etc/docker/registry/config.yml`},
	{"dovecot", ""},
	{"lighttpd", ""},
	{"mariadb", ""},
	{"mosquitto", `echo listener 1883 localhost >>/etc/mosquitto/mosquitto.conf`},
	{"nats", `printf '%s\n' "$1" >>/etc/nats-server.conf`},
	{"node-exporter", `sed -i 's|^ARGS="|&--web.config.file=/etc/node-exporter-web.yml|' /etc/default/prometheus-node-exporter`},
	{"openbao", `printf 'listener "tcp" {\n%s\n}\n' "$1" >>/etc/openbao/openbao.hcl`},
	{"postfix", `printf '%s\n' "$1" >>/etc/postfix/main.cf`},
	{"prometheus", `sed -i 's|^ARGS="|&--web.config.file=/etc/prometheus/web.yml|' /etc/default/prometheus`},
	{"rabbitmq", `printf '%s\n' "$1" >>/etc/rabbitmq/rabbitmq.conf`},
	{"redis", `printf 'requirepass secret\n%s\n' "$1" >>/etc/redis/redis.conf`},
	{"slapd", `systemctl stop slapd; printf '%s\n' "$1" | runuser -u openldap -- slapmodify -n 0; sed -i 's|^SLAPD_SERVICES="|&ldaps:/// |' /etc/default/slapd`},
	{"unbound", ""},
}

// TestProgramsServeRenewedCertificates is TestBuiltinProfilesWorkWithPrintedInstructions for programs that have a data file, and may have to be restarted:
// first certificate, the lines that renew prints, three renewals by hand and one by the service,
// with clients connecting all the time.
func TestProgramsServeRenewedCertificates(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	h := newTestHostFromArchive(ctx, t, "debian-programs.tar")
	h.installOpenBao()
	must.OK(h.T, h.container.RootFS().Chroot(ctx, "sh", "-c", offlineDNSScript))
	h.checkPrograms(t, programSetups...)
}

// TestEximServesRenewedCertificates is TestProgramsServeRenewedCertificates on a machine without Postfix.
func TestEximServesRenewedCertificates(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	newTestHostFromArchive(ctx, t, "debian-exim.tar").checkPrograms(t, programSetup{"exim", `printf '%s\n' "$1" >>/etc/exim4/exim4.conf.localmacros`})
}

// checkPrograms boots the machine without agent.toml, and serves each program by its word.
func (h *testHost) checkPrograms(t *testing.T, programs ...programSetup) {
	t.Helper()
	agent, err := h.Story.World.Tools.Program("omen-agent") // as built, so that another data file needs no package
	must.OK(h.T, err)
	h.container.Binds = append(h.container.Binds, agent+":/usr/bin/omen-agent")
	var roles []testnet.ProgramRole
	for _, p := range programs {
		roles = append(roles, testnet.ProgramRole{Name: p.profile, DNS: []string{p.profile + "." + testnet.Domain}})
	}
	must.OK(h.T, h.Story.World.Bao.AllowPrograms(h.Context, h.Story.Auth.Name, roles...))
	must.OK(h.T, os.Remove(filepath.Join(h.container.Root(), testnet.AgentConfig)))
	must.OK(h.T, h.container.RootFS().Chroot(h.Context, "sh", "-c", "rm -rf /etc/systemd/system/*.wants; systemctl enable "+debian.AgentService+" "+debian.UnsealService))
	h.powerCycle()
	for _, p := range programs {
		t.Run(p.profile, func(t *testing.T) {
			h.T = t
			h.checkProfile(h.describeProgram(p.profile, p.addScript))
		})
	}
}

// offlineDNSScript keeps name servers from asking the Internet's: they serve DNS over TLS without.
const offlineDNSScript = `sed -i 's/dnssec-validation auto/recursion no; dnssec-validation no/' /etc/bind/named.conf.options
rm -f /etc/unbound/unbound.conf.d/root-auto-trust-anchor-file.conf
echo ROOT_TRUST_ANCHOR_UPDATE=false >>/etc/default/unbound`

// newFileScript puts lines into the file that the first of them names.
const newFileScript = `mkdir -p "$(dirname %[1]s)" && printf '%%s\n' "$1" >%[1]s`

// describeProgram is a program as its data file has it on the machine.
func (h *testHost) describeProgram(profile, addScript string) scenarios.Program {
	h.T.Helper()
	info := h.lookupProfile(profile)
	if file := regexp.MustCompile(`in a new file ([^ ,]+)`).FindStringSubmatch(info.Add); file != nil {
		addScript = fmt.Sprintf(newFileScript, file[1]) + "\n" + addScript
	}
	return scenarios.Program{Word: profile, Unit: info.Unit, Address: info.Probe, Add: addScript, Refusals: info.Action != "reload"}
}

type profileInfo struct{ Unit, Folder, Probe, Action, Add string }

// lookupProfile is what omen-agent programs says of a word.
func (h *testHost) lookupProfile(profile string) profileInfo {
	h.T.Helper()
	var infos []profileInfo
	must.OK(h.T, json.Unmarshal([]byte(h.MustRun("omen-agent", "--output", "json", "programs", profile)), &infos))
	return infos[0]
}
