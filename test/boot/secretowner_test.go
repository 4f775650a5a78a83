// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
)

const passwordFile = "/run/omen-agent/secrets/app/password"

// TestSecretOwnerMatchesUnit checks the default owner of a secret's files, for each way in which a
// unit can read them. It also checks the error for a unit that cannot read them.
func TestSecretOwnerMatchesUnit(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 30*time.Minute)
	t.Cleanup(cancel)
	h := newTestHost(ctx, t)
	head, _, _ := strings.Cut(h.Env.Auth.AgentTOML(nil), "[keylime]")
	setOwner := func(line string) {
		h.writeAgentConfig(head + strings.Replace(appSecretConfig, `owner = "daemon"`, line, 1))
	}
	setOwner("")
	must.OK(h.T, h.container.RootFS().WriteFile("/etc/systemd/system/app.service", appUnit))
	must.OK(h.T, h.container.RootFS().Chroot(ctx, "systemctl", "enable", "app.service"))
	must.OK(h.T, h.container.RootFS().Chroot(ctx, "systemctl", "disable", debian.KeylimeAgentService))
	h.baoWrite("sys/policies/acl/omen-host-auth", map[string]any{"policy": `path "kv/data/shared/app" { capabilities = ["read"] }`})
	h.baoWrite("sys/mounts/kv", map[string]any{"type": "kv", "options": map[string]any{"version": "2"}})
	h.putSecret("1")
	secretsCommand := []string{"omen-agent", "secrets"}

	t.Log("without owner, the unit's user reads the secret, also after a reboot without OpenBao")
	h.powerCycle()
	h.waitForStartValues("1")
	must.OK(h.T, h.Env.Network.Bao.Stop())
	h.powerCycle()
	h.waitForStartValues("1")
	must.OK(h.T, h.Env.Network.Bao.Start(ctx))
	h.MustRun("systemctl", "stop", debian.AgentService)

	t.Log("a wrong owner is reported, and does not restart a running service")
	setOwner(`owner = "root"`)
	h.wantExit(7, secretsCommand, "app.service cannot read the files", `set owner = "daemon"`)
	h.wantAgentOutput("status", "FAILED")
	h.waitForStartValues("1")

	t.Log("the right owner starts the service, which has failed in the meantime")
	h.MustRun("sh", "-c", "systemctl restart app.service; timeout 60 sh -c 'until systemctl -q is-failed app.service; do :; done'")
	setOwner(`owner = "daemon"`)
	h.MustRun(secretsCommand...)
	h.waitForStartValues("1 none 1")

	h.MustRun("systemctl", "stop", "app.service")
	for _, tc := range []struct{ settings, ownerLine, wantOwner, wantHint string }{
		{settings: "User=daemon\nEnvironmentFile=-" + passwordFile, wantOwner: "root"},
		{settings: "User=daemon\nLoadCredential=password:" + passwordFile, wantOwner: "root"},
		{settings: "User=daemon\nExecStartPre=+/bin/true", wantOwner: "daemon"},
		{settings: "User=daemon\nExecStartPre=+/bin/true", ownerLine: `owner = "root"`, wantOwner: "root"},
		{settings: "User=root", wantOwner: "root"},
		{settings: "DynamicUser=yes", wantOwner: "root", wantHint: "LoadCredential="},
	} {
		t.Log(tc.settings, tc.ownerLine)
		setOwner(tc.ownerLine)
		unit := fmt.Sprintf("[Service]\nExecStart=/bin/true\n%s\n", tc.settings)
		h.MustRun("sh", "-c", `echo "$0" >/etc/systemd/system/app.service && systemctl daemon-reload`, unit)
		if tc.wantHint == "" {
			h.MustRun(secretsCommand...)
		} else {
			h.wantExit(7, secretsCommand, tc.wantHint)
		}
		if owner := strings.TrimSpace(h.MustRun("stat", "-c", "%U", passwordFile)); owner != tc.wantOwner {
			t.Errorf("the owner is %s, want %s", owner, tc.wantOwner)
		}
	}
}
