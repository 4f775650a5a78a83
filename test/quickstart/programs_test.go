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

const morePrograms = `shop         = ["shop.example.test"]
spire-client = ["bao.example.test"]
`

// shopUnit serves TLS with what the data file below names.
const shopUnit = `[Service]
ExecStart=/usr/bin/openssl s_server -quiet -accept 8443 -cert /etc/ssl/omen/shop/shop.pem -key /etc/ssl/omen/shop/shop.pem
`

// TestPrograms: a machine runs programs that omen-agent knows, and gets one that it does not know.
// OpenBao stays as it is until the machine has a data file and the unit; then it joins again.
func TestPrograms(t *testing.T) {
	runtime.LockOSThread() // the machine ends with this thread
	tools, err := testnet.FindTools()
	must.OK(t, err)
	layBridge(t)
	m := newServerOf(t, tools, "debian-programs.tar", "")
	// Caddy of this root takes port 80 too, and lighttpd would start again and again.
	m.types("systemctl stop caddy.service && systemctl reset-failed && systemctl restart lighttpd.service")
	m.types("timeout 120 bash -c 'until : </dev/tcp/127.0.0.1/80; do sleep 0.2; done'")
	m.types("dpkg --install packages/*_amd64.deb")
	m.answersYes("omen init --virtual-roots vendor.pem")

	m.WriteFile("/root/fleet.toml", programsFleet)
	said := m.types("omen apply --yes")
	shows(t, "bao  sha256-fb29aaf4…  mosquitto  the host says: add in a new file /etc/mosquitto/conf.d/omen.conf, then systemctl restart mosquitto.service, since a reload adds no listener:", said)
	if !strings.Contains(said, "  certfile /etc/ssl/omen/mosquitto/mosquitto.crt\n") {
		t.Errorf("no line to copy:\n%s", said)
	}

	m.WriteFile("/root/fleet.toml", programsFleet+morePrograms)
	shows(t, "bao: this machine: this host does not know the program shop\n"+
		"  hint: this machine says: describe it in /etc/omen-agent/programs/shop.toml, then run the command again. omen-agent programs nginx prints an example",
		m.types("omen apply --yes 2>&1; [ $? = 1 ]"))
	wantNoRole := func(why string) {
		t.Helper()
		if roles := m.types("bao list pki_int/roles"); strings.Contains(roles, "bao.shop") {
			t.Errorf("%s, and has the PKI roles\n%s", why, roles)
		}
	}
	wantNoRole("the host does not know the program")

	m.types("omen-agent programs nginx > /etc/omen-agent/programs/shop.toml")
	m.types(`sed -i 's/"nginx.service"/"shop.service"\naction = "restart"/; s/:443"/:8443"/; /^folder/d' /etc/omen-agent/programs/shop.toml`)
	line := strings.TrimSpace(m.types("sed -n '/^unit/=' /etc/omen-agent/programs/shop.toml"))
	shows(t, "bao: this machine: /etc/omen-agent/programs/shop.toml:"+line+": unit shop.service does not exist\n"+
		"  hint: this machine says: install the program, or name another unit; systemctl list-unit-files --type=service lists them",
		m.types("omen apply --yes 2>&1; [ $? = 1 ]"))
	wantNoRole("the host does not have the unit")

	m.WriteFile("/etc/systemd/system/shop.service", shopUnit)
	m.types("systemctl daemon-reload")
	shows(t, "~ bao  joins again, and is this machine; may have shop.example.test for shop; may have bao.example.test for spire-client", m.types("omen plan; [ $? = 10 ]"))
	said = m.types("omen apply --yes")
	shows(t, "bao  sha256-fb29aaf4…  shop          shop.example.test served until 2026-12-19 15:17\n"+
		"bao  sha256-fb29aaf4…  spire-client  the host says: add in agent.conf, then restart SPIRE's agent:", said)
	shows(t, "nothing to do: OpenBao matches the fleet file", m.types("omen plan"))
}
