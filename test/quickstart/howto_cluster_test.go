// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

// clusterCertificateScript creates a listener certificate on the first node, valid for all nodes.
const clusterCertificateScript = `set -e
openssl req -x509 -days 365 -subj /CN=OpenBao -key /etc/openbao/tls.key -out /etc/openbao/tls.crt \
	-addext subjectAltName=DNS:bao.example.test,DNS:bao2.example.test,DNS:bao3.example.test
cp /etc/openbao/tls.crt /etc/openbao-ca.pem
systemctl kill --kill-who=main --signal=HUP openbao.service`

// clusterFleetFile lists the standbys first, so that the hosts use a standby.
const clusterFleetFile = `server = ["https://bao2.example.test:8200", "https://bao3.example.test:8200", "https://bao.example.test:8200"]
[host.web3]
nginx = "web3.example.test"
[host.web4]
nginx = "web4.example.test"
`

// TestClusterRestorePage restores three nodes. Through the standbys, it checks that the restore
// gives back the access that was withdrawn after the snapshot, and withdraws what was granted.
func TestClusterRestorePage(t *testing.T) {
	f, standbys := startClusterFleet(t)
	f.bao.mustRun(`echo 'path "sys/auth" { capabilities = ["read"] }' | bao policy write colleague -`)
	asColleague := "BAO_TOKEN=" + f.bao.mustRun("bao token create -policy=colleague -field=token") + " "
	f.bao.mustRun("bao operator raft snapshot save openbao.snap")

	f.bao.mustRun("omen quarantine --yes web3")
	f.bao.mustRun(`echo 'path "sys/mounts" { capabilities = ["read"] }' | bao policy write colleague -`)
	for _, standby := range standbys {
		standby.waitForMessage(asColleague+"bao secrets list", "pki_int/")
	}
	f.web3.waitForMessage("omen-agent renew", "host-disabled")

	// The steps must also work for an operator whose shell points to a standby.
	f.bao.mustRun("echo export BAO_ADDR=https://bao2.example.test:8200 >>.profile")
	f.run(t, page{path: "docs/reference/restore.md#1-restore-on-the-active-node"})
	for _, standby := range standbys {
		restartStandby(t, f, standby)
	}

	for _, standby := range standbys {
		standby.waitForMessage(asColleague+"bao auth list", "tpm/")
		standby.runAndMatch("2", asColleague+"bao secrets list", "permission denied")
		standby.runAndMatch("0", "bao status", "^HA Mode +standby$")
	}
	// Without this route, a renewal through the active node could hide a stale standby.
	f.web3.mustRun("ip route add unreachable " + hostAddress("bao"))
	// The daemon may still be retrying a login, for which it locks the software TPM.
	f.web3.mustRun("systemctl stop omen-agent && omen-agent renew")
	f.web3.mustRun("ip route del unreachable " + hostAddress("bao") + " && systemctl start omen-agent")
	f.run(t, page{path: "docs/reference/restore.md#bring-the-hosts-up-to-date"})
	wantServed(t, f.bao.mustRun("omen ca --pem"), "web3", "web3.example.test")
}

// recoverPeersScript is OpenBao's own recovery by peers.json, to which the manual links.
const recoverPeersScript = `set -e
systemctl stop openbao.service
cd /opt/openbao/data
printf '[{"id": "%s", "address": "bao2.example.test:8201"}]' "$(cat node-id)" >raft/peers.json
chown --reference=raft raft/peers.json
systemctl start openbao.service`

// TestLostQuorumPage loses the active node and one standby. The other standby must keep the hosts and a change
// that no snapshot has.
func TestLostQuorumPage(t *testing.T) {
	f, standbys := startClusterFleet(t)
	survivor := standbys[0]
	root := f.bao.mustRun("omen ca --pem")
	f.bao.mustRun("omen quarantine --yes web4")
	f.bao.waitForMessage("bao read -address=https://bao2.example.test:8200 -field=state auth/tpm/host/web4", "quarantined")
	f.bao.mustRun("systemctl kill --signal=KILL openbao.service; systemctl stop openbao.service")
	standbys[1].mustRun("systemctl kill --signal=KILL openbao.service; systemctl stop openbao.service")

	survivor.mustRun(recoverPeersScript)
	survivor.waitForMessage("bao status", "Sealed")
	survivor.mustRun("bao operator unseal " + f.bao.unsealKey)
	survivor.waitForOutput("bao status", "^HA Mode +active$")

	f.web3.mustRun("omen-agent renew")
	wantServed(t, root, "web3", "web3.example.test")
	f.web4.waitForMessage("omen-agent renew", "host-disabled")
}

// restartStandby follows the manual's step for a standby, which the manual calls bao2.
func restartStandby(t *testing.T, f *pageFleet, standby *debianHost) {
	t.Helper()
	renamed := standby.forTest(t)
	renamed.name = "bao2"
	f.run(t, page{
		path:   "docs/reference/restore.md#2-restart-each-standby",
		values: map[string]string{"UNSEAL_KEY": f.bao.unsealKey, "bao2": standby.name},
		events: map[string]func(*pageRun){"standbyListens": func(*pageRun) { standby.waitForMessage("bao status", "Sealed") }},
	}, renamed)
}

// startClusterFleet starts a cluster whose active node is bao, and enrols web3 and web4.
func startClusterFleet(t *testing.T) (f *pageFleet, standbys []*debianHost) {
	t.Helper()
	f = startHosts(t)
	f.bao.mustRun(clusterCertificateScript)
	f.bao.mustRun("dpkg -i omen_*.deb openbao-plugin-auth-tpm_*.deb")
	f.bao.waitForMessage("bao status", " active")
	standbys = []*debianHost{startStandby(t, f, "bao2"), startStandby(t, f, "bao3")}
	f.bao.runUntil("bao operator raft list-peers", func(output string, _ bool) bool {
		voters := strings.Count(output, "true")
		return voters == 3
	})
	f.bao.mustRun("omen init --yes --virtual-roots vendor.pem --domain example.test --address=https://{bao2,bao3,bao}.example.test:8200")
	f.bao.WriteFile("/root/fleet.toml", clusterFleetFile)
	f.web3.WriteFile("/etc/nginx/conf.d/site.conf", nginxSiteConfig)
	f.web4.WriteFile("/etc/nginx/conf.d/site.conf", nginxSiteConfig)
	f.bao.mustRun("omen apply --yes --package omen-agent_*_amd64.deb")
	return f, standbys
}

// startStandby boots another OpenBao node, and joins it to the node bao. Like the server in the manual, the node
// has no node_id, and keeps its storage in /opt/openbao/data.
func startStandby(t *testing.T, f *pageFleet, name string) *debianHost {
	t.Helper()
	h := newHost(t, f.tools, name, must.Get(baotest.FindBao())(t)+":/usr/bin/bao")
	rename := strings.NewReplacer("//bao.", "//"+name+".", `node_id = "bao"`, "", "/var/lib/openbao", "/opt/openbao/data")
	for _, path := range []string{
		"/etc/openbao/openbao.hcl", "/etc/openbao/tls.crt", "/etc/openbao/tls.key", "/etc/openbao-ca.pem",
		"/etc/systemd/system/openbao.service", "/root/.profile",
	} {
		h.WriteFile(path, rename.Replace(f.bao.mustRun("cat "+path))+"\n")
	}
	h.boot()
	h.mustRun("dpkg -i packages/openbao-plugin-auth-tpm_*_amd64.deb && mkdir -p /opt/openbao/data && systemctl start openbao.service")
	h.waitForMessage("bao status", "Initialized")
	h.mustRun("bao operator raft join -leader-ca-cert=@$BAO_CACERT https://bao.example.test:8200")
	h.mustRun("bao operator unseal " + f.bao.unsealKey)
	return h
}
