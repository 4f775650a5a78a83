// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// appUnit notes the value with which it starts, and does not start with the value "bad".
const appUnit = `[Service]
User=daemon
RuntimeDirectory=app
RuntimeDirectoryPreserve=yes
ExecStart=/bin/sh -c 'v=$$(cat /run/omen-agent/secrets/app/password); echo "$${v:-none}" >>/run/app/starts; test "$${v:-bad}" != bad && exec sleep infinity'
[Install]
WantedBy=multi-user.target
`

const appSecret = `
[[secret]]
name  = "app"
owner = "daemon"
[secret.service]
unit = "app.service"
`

// TestSecret: a host has one secret and no certificate. Its service starts once with each value,
// and never without one.
func TestSecret(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 30*time.Minute)
	t.Cleanup(cancel)
	m := newMachine(ctx, t)
	head, _, _ := strings.Cut(m.Story.Auth.AgentTOML(nil), "[keylime]")
	m.write(head + appSecret)
	must.OK(m.T, m.container.RootFS().Write("/etc/systemd/system/app.service", appUnit))
	must.OK(m.T, m.container.RootFS().Chroot(ctx, "systemctl", "enable", "app.service"))
	must.OK(m.T, m.container.RootFS().Chroot(ctx, "systemctl", "disable", debian.KeylimeAgent))
	m.operator("sys/policies/acl/omen-host-auth", map[string]any{"policy": `path "kv/data/shared/app" { capabilities = ["read"] }`})
	m.operator("sys/mounts/kv", map[string]any{"type": "kv", "options": map[string]any{"version": "2"}})
	m.putSecret("1")
	secrets := []string{"omen-agent", "secrets"}

	t.Log("the first boot")
	m.powerCycle()
	m.awaitStarts("1")

	t.Log("a reboot, OpenBao away")
	must.OK(m.T, m.Story.World.Bao.Stop())
	m.powerCycle()
	m.Expect(map[string]string{debian.AgentService: "active success", debian.UnsealService: "active success"})
	m.awaitStarts("1")
	if said := m.Journal(debian.UnsealService); !strings.Contains(said, "secret written") {
		t.Errorf("the unit without a network has not written it:\n%s", said)
	}
	must.OK(m.T, m.Story.World.Bao.Start(ctx))

	t.Log("the agent's service finds a new value, in its sandbox")
	m.putSecret("2")
	m.MustRun("systemctl", "reload", debian.AgentService) // brings the next check-in within two minutes
	m.awaitStarts("1 2")
	m.MustRun(secrets...)
	m.MustRun("systemctl", "stop", debian.AgentService)

	t.Log("a value with which the service does not start, and the one before it again")
	m.putSecret("bad")
	m.wantExit(8, secrets, "secret app:", "journalctl -u app.service")
	if said := m.MustRun("journalctl", "-u", "app.service"); !strings.Contains(said, "Failed") {
		t.Errorf("the journal has no failure:\n%s", said)
	}
	m.wantSaid("status", "FAILED")
	m.putSecret("2")
	m.MustRun(secrets...)
	m.awaitStarts("1 2 bad 2")

	t.Log("a stopped service stays stopped")
	m.MustRun("systemctl", "stop", "app.service")
	m.putSecret("3")
	m.MustRun(secrets...)
	m.Expect(map[string]string{"app.service": "inactive success"})

	t.Log("a service that fetches its own secret does not wait for itself")
	m.putSecret("4")
	m.MustRun("sh", "-c", `printf '[Service]\nExecStartPre=+/usr/bin/omen-agent secrets\n' >>/etc/systemd/system/app.service; systemctl daemon-reload`)
	m.MustRun("systemctl", "start", "app.service")
	m.MustRun(secrets...)
	m.awaitStarts("1 2 bad 2 4")
}

// putSecret waits for a new mount, which refuses until it has set itself up.
func (m *machine) putSecret(value string) {
	m.T.Helper()
	must.OK(m.T, wait.Poll(m.Context, func(ctx context.Context) error {
		_, err := m.Story.World.Bao.Write(ctx, "kv/data/shared/app", map[string]any{"data": map[string]any{"password": value}})
		return err
	}))
}

// awaitStarts wants the values with which the service has started since the boot.
func (m *machine) awaitStarts(want string) {
	m.T.Helper()
	ctx, cancel := context.WithTimeout(m.Context, 4*time.Minute)
	defer cancel()
	var got string
	err := wait.Poll(ctx, func(ctx context.Context) error {
		said, err := m.Run(ctx, "cat", "/run/app/starts")
		if got = strings.Join(strings.Fields(string(said)), " "); err == nil && len(got) < len(want) {
			err = errors.New("not yet")
		}
		return err
	})
	if err != nil || got != want {
		m.T.Fatalf("started with %q, not %q: %v", got, want, err)
	}
}
