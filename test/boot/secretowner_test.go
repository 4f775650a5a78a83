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

// TestSecretReachesItsReader checks the default owner of a secret for each way in which a unit can
// read it, and what happens if the unit cannot.
func TestSecretReachesItsReader(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 30*time.Minute)
	t.Cleanup(cancel)
	m := newMachine(ctx, t)
	head, _, _ := strings.Cut(m.Story.Auth.AgentTOML(nil), "[keylime]")
	setOwner := func(line string) { m.write(head + strings.Replace(appSecret, `owner = "daemon"`, line, 1)) }
	setOwner("")
	must.OK(m.T, m.container.RootFS().Write("/etc/systemd/system/app.service", appUnit))
	must.OK(m.T, m.container.RootFS().Chroot(ctx, "systemctl", "enable", "app.service"))
	must.OK(m.T, m.container.RootFS().Chroot(ctx, "systemctl", "disable", debian.KeylimeAgent))
	m.operator("sys/policies/acl/omen-host-auth", map[string]any{"policy": `path "kv/data/shared/app" { capabilities = ["read"] }`})
	m.operator("sys/mounts/kv", map[string]any{"type": "kv", "options": map[string]any{"version": "2"}})
	m.putSecret("1")
	secrets := []string{"omen-agent", "secrets"}

	t.Log("without owner, the unit's user reads the secret, also after a reboot without OpenBao")
	m.powerCycle()
	m.awaitStarts("1")
	must.OK(m.T, m.Story.World.Bao.Stop())
	m.powerCycle()
	m.awaitStarts("1")
	must.OK(m.T, m.Story.World.Bao.Start(ctx))
	m.MustRun("systemctl", "stop", debian.AgentService)

	t.Log("a wrong owner is reported, and does not restart a running service")
	setOwner(`owner = "root"`)
	m.wantExit(7, secrets, "app.service cannot read the files", `set owner = "daemon"`)
	m.wantSaid("status", "FAILED")
	m.awaitStarts("1")

	t.Log("the right owner starts the service, which has failed in the meantime")
	m.MustRun("sh", "-c", "systemctl restart app.service; timeout 60 sh -c 'until systemctl -q is-failed app.service; do :; done'")
	setOwner(`owner = "daemon"`)
	m.MustRun(secrets...)
	m.awaitStarts("1 none 1")

	m.MustRun("systemctl", "stop", "app.service")
	for _, row := range []struct{ settings, ownerLine, wantOwner, wantHint string }{
		{settings: "User=daemon\nEnvironmentFile=-" + passwordFile, wantOwner: "root"},
		{settings: "User=daemon\nLoadCredential=password:" + passwordFile, wantOwner: "root"},
		{settings: "User=daemon\nExecStartPre=+/bin/true", wantOwner: "daemon"},
		{settings: "User=daemon\nExecStartPre=+/bin/true", ownerLine: `owner = "root"`, wantOwner: "root"},
		{settings: "User=root", wantOwner: "root"},
		{settings: "DynamicUser=yes", wantOwner: "root", wantHint: "LoadCredential="},
	} {
		t.Log(row.settings, row.ownerLine)
		setOwner(row.ownerLine)
		unit := fmt.Sprintf("[Service]\nExecStart=/bin/true\n%s\n", row.settings)
		m.MustRun("sh", "-c", `echo "$0" >/etc/systemd/system/app.service && systemctl daemon-reload`, unit)
		if row.wantHint == "" {
			m.MustRun(secrets...)
		} else {
			m.wantExit(7, secrets, row.wantHint)
		}
		if owner := strings.TrimSpace(m.MustRun("stat", "-c", "%U", passwordFile)); owner != row.wantOwner {
			t.Errorf("the owner is %s, want %s", owner, row.wantOwner)
		}
	}
}
