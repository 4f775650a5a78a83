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

// appUnit appends the secret's value to /run/app/starts at each start. It fails if the value is
// missing or "bad".
const appUnit = `[Service]
User=daemon
RuntimeDirectory=app
RuntimeDirectoryPreserve=yes
ExecStart=/bin/sh -c 'v=$$(cat /run/omen-agent/secrets/app/password); echo "$${v:-none}" >>/run/app/starts; test "$${v:-bad}" != bad && exec sleep infinity'
[Install]
WantedBy=multi-user.target
`

const appSecretConfig = `
[[secret]]
name  = "app"
owner = "daemon"
[secret.service]
unit = "app.service"
`

// TestServiceStartsOncePerSecretValue uses a host with one secret and no certificate. The service
// must start once for each value of the secret, and must never start while the secret is missing.
func TestServiceStartsOncePerSecretValue(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 30*time.Minute)
	t.Cleanup(cancel)
	h := newTestHost(ctx, t)
	head, _, _ := strings.Cut(h.Env.Auth.AgentTOML(nil), "[keylime]")
	h.writeAgentConfig(head + appSecretConfig)
	must.OK(h.T, h.container.RootFS().WriteFile("/etc/systemd/system/app.service", appUnit))
	must.OK(h.T, h.container.RootFS().Chroot(ctx, "systemctl", "enable", "app.service"))
	must.OK(h.T, h.container.RootFS().Chroot(ctx, "systemctl", "disable", debian.KeylimeAgentService))
	h.baoWrite("sys/policies/acl/omen-host-auth", map[string]any{"policy": `path "kv/data/shared/app" { capabilities = ["read"] }`})
	h.baoWrite("sys/mounts/kv", map[string]any{"type": "kv", "options": map[string]any{"version": "2"}})
	h.putSecret("1")
	secretsCommand := []string{"omen-agent", "secrets"}

	t.Log("first boot")
	h.powerCycle()
	h.waitForStartValues("1")

	t.Log("reboot with OpenBao down")
	must.OK(h.T, h.Env.Network.Bao.Stop())
	h.powerCycle()
	h.CheckUnitStates(map[string]string{debian.AgentService: "active success", debian.UnsealService: "active success"})
	h.waitForStartValues("1")
	if output := h.Journal(debian.UnsealService); !strings.Contains(output, "secret written") {
		t.Errorf("the unseal unit did not write the secret:\n%s", output)
	}
	must.OK(h.T, h.Env.Network.Bao.Start(ctx))

	t.Log("the agent fetches a new value from within its sandbox")
	h.putSecret("2")
	h.MustRun("systemctl", "reload", debian.AgentService) // schedules a check-in within two minutes
	h.waitForStartValues("1 2")
	h.MustRun(secretsCommand...)
	h.MustRun("systemctl", "stop", debian.AgentService)

	t.Log("a value that breaks the service, followed by the previous value")
	h.putSecret("bad")
	h.wantExit(8, secretsCommand, "secret app:", "journalctl -u app.service")
	if output := h.MustRun("journalctl", "-u", "app.service"); !strings.Contains(output, "Failed") {
		t.Errorf("the journal has no failure:\n%s", output)
	}
	h.wantAgentOutput("status", "FAILED")
	h.putSecret("2")
	h.MustRun(secretsCommand...)
	h.waitForStartValues("1 2 bad 2")

	t.Log("a stopped service stays stopped")
	h.MustRun("systemctl", "stop", "app.service")
	h.putSecret("3")
	h.MustRun(secretsCommand...)
	h.CheckUnitStates(map[string]string{"app.service": "inactive success"})

	t.Log("a service that fetches its own secret does not wait for itself")
	h.putSecret("4")
	h.MustRun("sh", "-c", `printf '[Service]\nExecStartPre=+/usr/bin/omen-agent secrets\n' >>/etc/systemd/system/app.service; systemctl daemon-reload`)
	h.MustRun("systemctl", "start", "app.service")
	h.MustRun(secretsCommand...)
	h.waitForStartValues("1 2 bad 2 4")

	h.checkLateFailuresOfSecretService()
}

// slowAppUnit reads its secret late, and is active for almost all the time even while it keeps failing.
const slowAppUnit = `[Unit]
StartLimitIntervalSec=0
[Service]
Restart=on-failure
RestartSec=0
ExecStart=/bin/sh -c 'sleep 2; test -e /run/omen-agent/secrets/app/password && exec sleep infinity'
`

func (h *testHost) checkLateFailuresOfSecretService() {
	h.T.Log("a service that has failed for another reason is shown")
	h.MustRun("sh", "-c", "systemctl kill --signal=KILL app.service; until systemctl is-failed app.service; do sleep 0.1; done")
	h.wantAgentOutput("secrets", "failed")

	h.T.Log("a dropped key makes the service restart in a loop")
	h.MustRun("sh", "-c", `printf %s "$0" >/etc/systemd/system/app.service; systemctl daemon-reload; systemctl restart app.service`, slowAppUnit)
	h.baoWrite("kv/data/shared/app", map[string]any{"data": map[string]any{"user": "shop"}})
	h.wantExit(8, []string{"omen-agent", "secrets"}, "no longer has password", "Restore an earlier value")
}

// putSecret stores the secret in OpenBao. It retries, because a new KV mount rejects writes until
// it has initialized.
func (h *testHost) putSecret(value string) {
	h.T.Helper()
	must.OK(h.T, wait.Poll(h.Context, func(ctx context.Context) error {
		_, err := h.Env.Network.Bao.Write(ctx, "kv/data/shared/app", map[string]any{"data": map[string]any{"password": value}})
		return err
	}))
}

// waitForStartValues waits for the service to start. want is the space-separated list of secret
// values that the service must have read at its starts since the boot.
func (h *testHost) waitForStartValues(want string) {
	h.T.Helper()
	ctx, cancel := context.WithTimeout(h.Context, 4*time.Minute)
	defer cancel()
	var got string
	err := wait.Poll(ctx, func(ctx context.Context) error {
		output, err := h.Run(ctx, "cat", "/run/app/starts")
		got = strings.Join(strings.Fields(string(output)), " ")
		if err == nil && len(got) < len(want) {
			err = errors.New("the service has not started yet")
		}
		return err
	})
	if err != nil || got != want {
		h.T.Fatalf("the service started with %q, want %q: %v", got, want, err)
	}
}
