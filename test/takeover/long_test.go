// SPDX-License-Identifier: Apache-2.0

//go:build long

package takeover_test

import (
	"bytes"
	"context"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// machines is how many Debians play at the same time. Most of the time they wait.
const machines = 7

// TestAllPairs plays all situations, on machines with systemd and the agent's package.
func TestAllPairs(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Minute)
	t.Cleanup(cancel)
	w := newWorld(ctx, t)
	situations := allPairs()
	slices.SortStableFunc(situations, func(a, b situation) int { return strings.Compare(b.pace, a.pace) }) // the slow ones first
	for m := range machines {
		h := addHost(ctx, t, w, m+1)
		must.OK(t, w.InstallKeylime(ctx, h, testnet.Agent))
		t.Run(h.Name, func(t *testing.T) {
			t.Parallel()
			booted := boot(ctx, t, w.Tools, h)
			for at := m; at < len(situations); at += machines {
				t.Run(situations[at].String(), func(t *testing.T) {
					p := &player{machine: booted, T: t, ctx: ctx}
					p.play(newSetting(situations[at], 22000+at))
				})
			}
		})
	}
}

// boot boots a Debian with the TPM and the names of a host. It ends with the test, which
// keeps its thread.
func boot(ctx context.Context, t *testing.T, tools testnet.Tools, h *testnet.Host) *machine {
	t.Helper()
	runtime.LockOSThread()
	standin, err := tools.Program("fake-keylime-agent")
	must.OK(t, err)
	c := nspawn.NewFixture(ctx, t, tools.Module, &nspawn.Container{
		Archive: "debian-services.tar", Network: true, Name: h.Name,
		Binds: []string{standin + ":/usr/bin/keylime_agent"}, Writable: []string{nspawn.TPMBind(h.TPM)},
	})
	head := strings.ReplaceAll(headOf(h), h.TPM.Device(), nspawn.TPMDevice(h.TPM))
	root := c.RootFS()
	must.OK(t, root.Lay(ctx, tools, h))
	must.OK(t, root.Chroot(ctx, "systemctl", "disable", "nginx", "apache2", "haproxy", "postgresql", "mosquitto", debian.KeylimeAgent))
	must.OK(t, c.Boot(ctx))
	m := &machine{enter: c.Enter, head: head, systemd: true}
	p := &player{machine: m, T: t, ctx: ctx}
	p.prepare()
	return m
}

// TestWhen: it does not matter whether the agent was started before or after the folder, the
// program and its table in agent.toml came, where the folder is, nor who renewed first: the
// service renews.
func TestWhen(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Minute)
	t.Cleanup(cancel)
	w := newWorld(ctx, t)
	for at, row := range []struct{ order, byService, byHand string }{ // with the places of the folder
		{"agent folder program table", "/srv", "/data"},
		{"folder agent program table", "/opt", "/usr/local/share"},
		{"folder program agent table", "/home", "/mnt"},
		{"folder program table agent", "/etc", "/root"},
	} {
		h := addHost(ctx, t, w, at+1)
		must.OK(t, w.InstallKeylime(ctx, h, testnet.Agent))
		t.Run(row.order, func(t *testing.T) {
			t.Parallel()
			booted := boot(ctx, t, w.Tools, h)
			booted.head += "\n[[certificate]]\nname = \"first\"\nprofile = \"general\"\nusage = \"server\"\ncommon_name = \"" + commonName +
				"\"\n[certificate.files]\nfolder = \"/etc/first\"\n" // the agent runs for this one
			s := situation{"own", "rsa", "reload", "root", "root", "folder", "quick", "sealed"}
			p := &player{machine: booted, T: t, ctx: ctx}
			p.come(newSetting(s, 23000+2*at).below(row.byService), strings.Fields(row.order), false)
			p.come(newSetting(s, 23001+2*at).below(row.byHand), strings.Fields(row.order), true)
		})
	}
}

// come has everything come in an order, and wants the service to renew.
func (p *player) come(s setting, order []string, byHand bool) {
	p.Helper()
	p.write(testnet.AgentConfig, p.head, "0644")
	p.must("systemctl stop omen-agent.service")
	for _, what := range order {
		map[string]func(){
			"agent":  func() { p.must("systemctl daemon-reload; systemctl start omen-agent.service || true") },
			"folder": func() { p.must(`install -d "$1" "$2"`, s.folder, s.home) },
			"program": func() {
				p.layByHand(s)
				p.install(s)
				p.must(s.start())
				p.await(s, true)
			},
			"table": func() { p.configure(s, p.service(s)) },
		}[what]()
	}
	var first []byte
	if byHand {
		p.must("until systemctl show -P StatusText omen-agent.service | grep -q 'next renewal'; do sleep 0.1; done") // or both install
		p.renew(0)
		first = p.awaitOther(s, nil)
		p.must(`sed -i 's/^usage/ttl = "12h"\nusage/' ` + testnet.AgentConfig) // the service renews now, and not in 16 hours
	}
	p.must("systemctl daemon-reload; systemctl start omen-agent.service; systemctl reload omen-agent.service")
	p.awaitOther(s, first)
}

// awaitOther waits until the installed certificate is served, and is another than old.
func (p *player) awaitOther(s setting, old []byte) []byte {
	p.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, 3*time.Minute) // the agent renews once a minute at most
	defer cancel()
	var now []byte
	err := wait.Poll(ctx, func(context.Context) error {
		if now = p.served(s); now == nil || bytes.Equal(now, old) || issuer(now) == byHandIssuer {
			return fmt.Errorf("%s is served by %s", s.address(), issuer(now))
		}
		return nil
	})
	if err != nil {
		said, _ := p.run("journalctl", "--no-pager", "-n", "30", "-o", "cat", "-u", "omen-agent.service")
		p.Fatalf("the service does not renew: %v\n%s", err, said)
	}
	return now
}
