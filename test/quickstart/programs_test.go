// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"runtime"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

const programsFleet = `server = "https://bao.example.test:8200"

[host.bao]
mosquitto = ["mqtt.example.test"]
lighttpd  = ["files.example.test"]
`

const extraPrograms = `shop         = ["shop.example.test"]
spire-client = ["bao.example.test"]
`

// shopUnit runs a TLS server with the certificate file of the custom profile shop.
const shopUnit = `[Service]
ExecStart=/usr/bin/openssl s_server -quiet -accept 8443 -cert /etc/ssl/omen/shop/shop.pem -key /etc/ssl/omen/shop/shop.pem
`

// TestBuiltinAndCustomProfiles enrols a host with built-in profiles, and then adds a profile that
// omen-agent does not know. OpenBao must stay unchanged until the host has both the profile file
// and the unit. The host then joins again.
func TestBuiltinAndCustomProfiles(t *testing.T) {
	runtime.LockOSThread() // the container is killed when this thread exits
	tools, err := testnet.FindTools()
	must.OK(t, err)
	createBridge(t)
	h := startServerFromImage(t, tools, "debian-programs.tar", "")
	// This image also has Caddy, which binds port 80 and would keep lighttpd in a restart loop.
	h.mustRun("systemctl stop caddy.service && systemctl reset-failed && systemctl restart lighttpd.service")
	h.mustRun("timeout 120 bash -c 'until : </dev/tcp/127.0.0.1/80; do sleep 0.2; done'")
	h.mustRun("dpkg --install packages/*_amd64.deb")
	h.runWithConfirmation("omen init --virtual-roots vendor.pem")

	h.WriteFile("/root/fleet.toml", programsFleet)
	output := h.mustRun("omen apply --yes")
	wantLines(t, "hint from the host: if the service has no certificate yet, …", output)
	if !strings.Contains(output, "  certfile /etc/ssl/omen/mosquitto/mosquitto.crt\n") {
		t.Errorf("omen apply does not print the line to add:\n%s", output)
	}

	h.WriteFile("/root/fleet.toml", programsFleet+extraPrograms)
	wantLines(t, "bao: unknown profile shop\n"+
		`  hint: the host says: create a profile for it in /etc/omen-agent/profiles/shop.toml, then run the command again. For an example, run "omen-agent profiles nginx"`,
		h.mustRun("omen apply --yes 2>&1; [ $? = 1 ]"))
	wantNoRole := func(why string) {
		t.Helper()
		if roles := h.mustRun("bao list pki_int/roles"); strings.Contains(roles, "bao.shop") {
			t.Errorf("%s, but its PKI role was created:\n%s", why, roles)
		}
	}
	wantNoRole("the host has no such profile")

	h.mustRun("omen-agent profiles nginx > /etc/omen-agent/profiles/shop.toml")
	h.mustRun(`sed -i 's/"nginx.service"/"shop.service"\naction = "restart"/; s/:443"/:8443"/; /^folder/d' /etc/omen-agent/profiles/shop.toml`)
	command := strings.TrimSpace(h.mustRun("sed -n '/^unit/=' /etc/omen-agent/profiles/shop.toml"))
	wantLines(t, "bao: /etc/omen-agent/profiles/shop.toml:"+command+": unit shop.service does not exist\n"+
		`  hint: the host says: install the program, or name another unit. To list the units, run "systemctl list-unit-files --type=service"`,
		h.mustRun("omen apply --yes 2>&1; [ $? = 1 ]"))
	wantNoRole("the host does not have the unit")

	h.WriteFile("/etc/systemd/system/shop.service", shopUnit)
	h.mustRun("systemctl daemon-reload")
	wantLines(t, "~ bao  update on this machine\n"+
		"       shop: add shop.example.test\n"+
		"       spire-client: add bao.example.test", h.mustRun("omen plan; [ $? = 10 ]"))
	output = h.mustRun("omen apply --yes")
	wantLines(t, "bao  shop          shop.example.test in use, expires 2026-12-19 15:17:04 UTC\n"+
		`private_key_path = "/etc/ssl/omen/spire-client/spire-client.key"`, output)
	wantLines(t, "nothing to do: OpenBao matches the fleet file", h.mustRun("omen plan"))
}
