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

// A played program has a script for its own configuration. Its argument are the lines to add, which
// are already in the file that the first of them calls new. All else is what omen-agent programs says.
type played struct{ word, add string }

// programs are those of debian-programs.tar, and OpenBao.
var programs = []played{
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

// TestPrograms is TestWords for programs that have a data file, and may have to be restarted:
// first certificate, the lines that renew prints, three renewals by hand and one by the service,
// with clients connecting all the time.
func TestPrograms(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	m := newMachineOf(ctx, t, "debian-programs.tar")
	m.installOpenBao()
	must.OK(m.T, m.container.RootFS().Chroot(ctx, "sh", "-c", offline))
	m.play(t, programs...)
}

// TestExim is TestPrograms on a machine without Postfix.
func TestExim(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	newMachineOf(ctx, t, "debian-exim.tar").play(t, played{"exim", `printf '%s\n' "$1" >>/etc/exim4/exim4.conf.localmacros`})
}

// play boots the machine without agent.toml, and serves each program by its word.
func (m *machine) play(t *testing.T, programs ...played) {
	t.Helper()
	agent, err := m.Story.World.Tools.Program("omen-agent") // as built, so that another data file needs no package
	must.OK(m.T, err)
	m.container.Binds = append(m.container.Binds, agent+":/usr/bin/omen-agent")
	var roles []testnet.ProgramRole
	for _, p := range programs {
		roles = append(roles, testnet.ProgramRole{Name: p.word, DNS: []string{p.word + "." + testnet.Domain}})
	}
	must.OK(m.T, m.Story.World.Bao.AllowPrograms(m.Context, m.Story.Auth.Name, roles...))
	must.OK(m.T, os.Remove(filepath.Join(m.container.Root(), testnet.AgentConfig)))
	must.OK(m.T, m.container.RootFS().Chroot(m.Context, "sh", "-c", "rm -rf /etc/systemd/system/*.wants; systemctl enable "+debian.AgentService+" "+debian.UnsealService))
	m.powerCycle()
	for _, p := range programs {
		t.Run(p.word, func(t *testing.T) {
			m.T = t
			m.serveByWord(m.described(p.word, p.add))
		})
	}
}

// offline keeps name servers from asking the Internet's: they serve DNS over TLS without.
const offline = `sed -i 's/dnssec-validation auto/recursion no; dnssec-validation no/' /etc/bind/named.conf.options
rm -f /etc/unbound/unbound.conf.d/root-auto-trust-anchor-file.conf
echo ROOT_TRUST_ANCHOR_UPDATE=false >>/etc/default/unbound`

// intoNewFile puts lines into the file that the first of them names.
const intoNewFile = `mkdir -p "$(dirname %[1]s)" && printf '%%s\n' "$1" >%[1]s`

// described is a program as its data file has it on the machine.
func (m *machine) described(word, add string) scenarios.Program {
	m.T.Helper()
	known := m.known(word)
	if file := regexp.MustCompile(`in a new file ([^ ,]+)`).FindStringSubmatch(known.Add); file != nil {
		add = fmt.Sprintf(intoNewFile, file[1]) + "\n" + add
	}
	return scenarios.Program{Word: word, Unit: known.Unit, Address: known.Probe, Add: add, Refusals: known.Action != "reload"}
}

type known struct{ Unit, Folder, Probe, Action, Add string }

// known is what omen-agent programs says of a word.
func (m *machine) known(word string) known {
	m.T.Helper()
	var words []known
	must.OK(m.T, json.Unmarshal([]byte(m.MustRun("omen-agent", "--output", "json", "programs", word)), &words))
	return words[0]
}
