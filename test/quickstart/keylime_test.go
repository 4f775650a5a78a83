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

const keylimeFleet = `server = "https://bao.example.test:8200"

[host.bao]
verifier  = ["verifier.example.test"]
registrar = ["registrar.example.test"]
tenant    = ["tenant.example.test"]
`

// TestKeylime has one machine run OpenBao and Keylime, as small sites do: omen finds Keylime
// there, makes the CA of its clients, and its services speak with each other afterwards.
func TestKeylime(t *testing.T) {
	runtime.LockOSThread() // the machine ends with this thread
	tools, err := testnet.FindTools()
	must.OK(t, err)
	layBridge(t)
	m := newServer(t, tools, "", tools.Venv)
	must.OK(t, m.RootFS().LayKeylime(tools.Venv))
	m.types("systemd-sysusers; systemd-tmpfiles --create keylime.conf; systemctl daemon-reload")
	m.types("systemctl enable --now keylime_verifier.service keylime_registrar.service")
	m.types("apt-get -qq install ./openbao-plugin-auth-tpm_*.deb ./omen_*.deb ./omen-agent_*.deb")

	shows(t, "OpenBao is ready: hosts reach it at https://bao.example.test:8200, and pki_int signs their certificates.",
		m.answersYes("omen init --virtual-roots vendor.pem"))
	m.WriteFile("/root/fleet.toml", keylimeFleet)
	shows(t, "+ bao  becomes the TPM of this machine; may have verifier.example.test for verifier; may have verifier.example.test for verifier-client; may have registrar.example.test for registrar; may have tenant.example.test for tenant", m.types("omen plan; [ $? = 10 ]"))
	said := m.types("omen apply --yes")
	for _, name := range []string{"verifier.example.test served until", "registrar.example.test served until", "tenant.example.test for a client until"} {
		if !strings.Contains(said, name) {
			t.Errorf("omen apply does not say %q:\n%s", name, said)
		}
	}
	shows(t, "nothing to do: OpenBao matches the fleet file", m.types("omen plan"))
	m.types("systemctl is-active keylime_verifier.service keylime_registrar.service")
	for _, command := range []string{"cvlist", "reglist"} { // mutual TLS with the verifier, and with the registrar
		if said := m.types("keylime_tenant -c " + command); !strings.Contains(said, `"uuids": []`) {
			t.Errorf("keylime_tenant -c %s:\n%s", command, said)
		}
	}

	m.types("echo 'quarantine = true' >>fleet.toml")
	m.says("0", "omen apply --yes --wait 3m && omen audit && bao policy read omen-host-bao", "may quarantine hosts that Keylime fails", `^path "auth/tpm/quarantine"`)
	m.types("sed -i 's/^quarantine = true/quarantine = false/' fleet.toml")
	m.types("omen apply --yes --wait 3m && ! { bao policy read omen-host-bao; cat /etc/omen-agent/agent.toml; } | grep quarantine")
}
