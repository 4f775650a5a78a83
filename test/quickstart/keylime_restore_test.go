// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/tpmsim"
)

func restorePage() page {
	return page{path: "docs/outages.md#restore-a-lost-machine", sections: []string{"Restore a lost machine"}}
}

func keylimeRestorePage() page {
	return page{path: "docs/outages.md#restore-keylimes-machine", sections: []string{"Restore Keylime's machine"}}
}

func plainRestorePage(section string) page {
	return page{path: "docs/reference/restore.md#restore-a-plain-snapshot", sections: []string{"Restore a plain snapshot", section}}
}

const (
	// offsiteCopy stands for the other machine with a directory that the test moves.
	offsiteCopy       = "#!/bin/sh\nmkdir -p /var/tmp/offsite && exec cp \"$1\" /var/tmp/offsite/\n"
	openbaoDeb        = "/root/openbao_2.7.4_linux_amd64.deb"
	installServerDebs = "ln -s packages/*_amd64.deb . && dpkg --install openbao_*.deb openbao-plugin-auth-tpm_*.deb omen_*.deb omen-agent_*.deb"
	secretOnNode      = "cat /run/omen-agent/secrets/shop/password"
)

// A lossSite is a site with a runtime policy, a secret, and a host without SSH. In the quick start's layout,
// servers is the machine bao.
type lossSite struct {
	*separateSite
	second  keylimeNode // has no SSH
	uuids   []string
	offsite string // the directory with the copied backups
	sshDir  string // the operator's own copy of /root/.ssh
}

func newUsedQuickStartSite(t *testing.T) *lossSite {
	quick := newMachinesOfQuickStart(t)
	quick.node.WriteFile("/etc/keylime/agent.conf.d/10-ima.conf", imaListConfig)
	quick.followQuickStart()
	quick.unsealKey = quick.values["UNSEAL_KEY"]
	quick.mustRun("echo '. /etc/profile.d/openbao.sh' >>.profile && cp tpm-roots.pem vendor.pem")
	quick.pollFaster()
	quick.uuid = quick.mustRun(verifierAgentCommand + " | grep -oE '[0-9a-f-]{36,}'")
	s := &lossSite{separateSite: &separateSite{containerSite: quick, servers: quick.keylimeEnv, image: buildKeylimeImage(t, quick.tools)}}
	s.useSite()
	return s
}

// TestRestoreOfQuickStartSite loses the machine that runs both OpenBao and Keylime's servers.
func TestRestoreOfQuickStartSite(t *testing.T) {
	s := newUsedQuickStartSite(t)
	s.saveBackups(s.debianHost)
	s.rebootNode(func() { s.destroy(s.debianHost) })

	s.replaceBao("web6")
	s.mustRun("sh -c '" + importImagesScript + "' podman")
	s.followRestore(page{path: "docs/outages.md#rehearse-a-restore"}, "bao")
	s.expect(0, "ls -A /opt/openbao/data; ls -d /var/lib/omen-restore /etc/omen 2>/dev/null; systemctl is-active openbao.service omen-backup.timer; true", `\Ainactive\ninactive$`)
	restore := "omen-setup restore --yes omen-bao-" + s.values["TIME"] + ".zip"
	s.expect(1, "echo "+strings.Repeat("A", 43)+"= | "+restore, "the unseal key is wrong")
	s.followRestore(restorePage(), "bao")
	s.pollFaster()
	s.wantFleetBack()
	s.wantSafeguards(s.debianHost)
	s.expect(0, "bao audit list && grep -c auth/tpm/login /var/log/openbao/audit.log", "^omen/")
	s.expect(1, restore+" </dev/null", "already has data")
}

// TestRestoreOfSeparateMachines loses Keylime's machine, then OpenBao's, and then OpenBao's again with only a
// plain snapshot.
func TestRestoreOfSeparateMachines(t *testing.T) {
	s := &lossSite{separateSite: newSeparateSite(t)}
	s.attestNewSite()
	s.useSite()
	s.protectKeylimeMachine()
	s.saveBackups(s.servers.debianHost, s.debianHost)
	s.rebootNode(func() { s.destroy(s.servers.debianHost) })

	servers := s.newMachine("keylime", "web6")
	s.mustRun("ssh-keygen -R keylime && ssh-keygen -R " + hostAddress("keylime"))
	s.bootServers(servers)
	s.mustRun(`scp "$BAO_CACERT" keylime:/etc/openbao-ca.pem`)
	servers.mustRun("dpkg --install packages/omen_*_amd64.deb packages/omen-agent_*_amd64.deb")
	s.followRestore(keylimeRestorePage(), "keylime")
	s.servers.pollFaster()
	s.wantFleetBack()
	s.wantSafeguards(servers)
	servers.expect(0, "ls /run/omen-setup-token /root/.vault-token 2>/dev/null; true", `\A\z`)

	s.saveBackups(servers, s.debianHost)
	s.destroy(s.debianHost)
	s.replaceBao("web7")
	s.followRestore(page{path: "docs/outages.md#rehearse-a-restore"}, "bao")
	s.followRestore(restorePage(), "bao")
	s.wantFleetBack()
	s.wantSafeguards(s.debianHost)

	s.destroy(s.debianHost)
	s.replaceBao("web5")
	s.mustRun("mv openbao-*.snap openbao.snap && rm ./*.zip")
	s.followRestore(plainRestorePage("If the machine ran only OpenBao"), "bao")
	s.node.expect(0, "omen-agent renew && "+secretOnNode, "from-the-backup")
	s.expect(0, timersAreOn+" && systemctl start omen-backup.service && cat /etc/omen/backup.env", "^active active active$", "bao.example.test:8200")
}

// useSite adds what a site has after its first month, and protects OpenBao's machine.
func (s *lossSite) useSite() {
	t := s.t
	s.offsite, s.sshDir = t.TempDir(), t.TempDir()
	s.assignPolicy()

	s.second = keylimeNode{newHostFromImage(t, s.tools, "debian-web.tar", "node2")}
	s.second.WriteFile("/etc/systemd/system/keylime_agent.service.d/test-host.conf", agentImageDropIn)
	s.second.WriteFile("/etc/dbus-1/system.d/zz-open-tpm.conf", openTPMPolicy)
	s.second.WriteFile("/etc/keylime/agent.conf.d/10-ima.conf", imaListConfig)
	s.startNode(s.second)
	s.mustRun("bao secrets enable -path=kv kv-v2")
	s.waitForSuccess("bao kv put kv/shared/shop password=from-the-backup")
	s.mustRun(`sed -i 's/^\[host.node1\]/&\nsecrets = ["shop"]/' fleet.toml
printf '\n[host.node2]\naddress = "` + hostAddress("node2") + `"\nagent = ["node2.example.test"]\nattest = "base"\n' >>fleet.toml
omen-setup keylime-agent node2 && omen apply --yes --package omen-agent_*_amd64.deb --wait 5m`)
	s.second.mustRun("systemctl disable --now ssh.service ssh.socket && rm .ssh/authorized_keys")
	s.mustRun("echo 'ssh = false' >>fleet.toml && omen apply --yes")
	s.node.expect(0, secretOnNode, "from-the-backup")
	s.uuids = strings.Fields(s.servers.mustRun(verifierAgentCommand + " | grep -oE '[0-9a-f-]{36,}'"))
	if len(s.uuids) != 2 {
		t.Fatalf("the verifier has the agents %q", s.uuids)
	}

	s.values["ADMINISTRATOR"], s.values["PASSWORD"] = "grace", "correct-horse"
	s.mustRun("bao write auth/userpass/users/grace password=correct-horse token_policies=bao-admin")
	s.giveSitePrograms(s.debianHost)
	s.mustRun("omen-setup protect --alert /usr/local/bin/omen-alert --copy /usr/local/bin/omen-copy")
}

// protectKeylimeMachine follows the guide, with the machine itself as the copy's target. "omen status" on bao must
// follow the backup's state. The machine ends up with programs, because no backup has its SSH key.
func (s *lossSite) protectKeylimeMachine() {
	h := s.servers.debianHost
	s.waitForMessage("omen status", "note: keylime: Keylime's servers have no backup")
	h.writeProgram("/usr/sbin/sendmail", recordingSendmail)
	h.mustRun("echo 127.0.0.1 backup.example.test >>/etc/hosts && ssh-keyscan backup.example.test >>.ssh/known_hosts && " +
		"ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519 && { echo; cat .ssh/id_ed25519.pub; } >>.ssh/authorized_keys")
	s.follow("docs/outages.md#back-up-keylimes-machine")
	h.expect(0, `ls omen-backups && sqlite3 "$(podman volume inspect --format '{{.Mountpoint}}' keylime)/cv_data.sqlite" 'PRAGMA journal_mode'`, `\.zip$`, "^wal$")

	const asTimer = "BAO_TOKEN_PATH=/etc/omen/status.token omen status"
	h.mustRun("mv .ssh/id_ed25519 lost-key && ! systemctl start omen-backup.service && omen-agent report")
	s.expect(10, asTimer, "^keylime +problem +The last backup of Keylime's servers has failed")
	s.mustRun("bao delete omen-backup/keys/" + h.mustRun(`sed 's/.*"key_id":"\([^"]*\)".*/\1/' /etc/omen/backup.json`))
	s.expect(10, asTimer, "^keylime +problem +OpenBao no longer has the key")

	s.giveSitePrograms(h)
	h.writePrivateFile("/root/admin-token", s.rootToken)
	h.mustRun(guideAddress + "BAO_CACERT=/etc/openbao-ca.pem BAO_TOKEN_PATH=/root/admin-token omen-setup protect --alert omen-alert --copy omen-copy && rm /root/admin-token")
	s.waitForSuccess(asTimer + " >status && ! grep keylime: status")
}

func (s *lossSite) giveSitePrograms(h *debianHost) {
	h.writeProgram("/usr/local/bin/omen-alert", recordingAlert)
	h.writeProgram("/usr/local/bin/omen-copy", offsiteCopy)
}

// saveBackups replaces the copied backups with new ones. The node's IMA log is longer than after a reboot.
func (s *lossSite) saveBackups(machines ...*debianHost) {
	for range 3 {
		s.node.measure("/usr/bin/true")
	}
	s.waitForAttestations(s.uuid)
	nstest.Run(s.t, "sh", "-ec", `rm -f "$0"/*; cp -a "$1/root/.ssh/." "$2"`, s.offsite, s.RootDir(), s.sshDir)
	for _, h := range machines {
		h.mustRun("rm -rf /var/tmp/offsite")
		runPage(s.t, s.tools.Module, page{path: "docs/outages.md#back-up"}, asBao(h))
		nstest.Run(s.t, "sh", "-ec", `cp "$0"/var/tmp/offsite/* "$1"`, h.RootDir(), s.offsite)
	}
}

// asBao lets a page's commands for bao run on another host.
func asBao(h *debianHost) *debianHost {
	clone := *h
	clone.name = "bao"
	return &clone
}

// rebootNode renews and reboots the first node after the backup, and calls lose in between. The second node
// renews too.
func (s *lossSite) rebootNode(lose func()) {
	s.node.mustRun("omen-agent renew")
	s.second.mustRun("omen-agent renew")
	s.node.powerOff()
	s.node.powerOn()
	s.waitForAttestations(s.uuid)
	lose()
}

// destroy switches a machine off, and deletes its disk.
func (s *lossSite) destroy(h *debianHost) {
	must.OK(s.t, h.PowerOff())
	must.OK(s.t, h.Remove())
}

// newMachine prepares a machine with the backups, and with the TPM of another host's number.
func (s *lossSite) newMachine(name, tpmOf string, binds ...string) *debianHost {
	t := s.t
	h := newHostFromImage(t, s.tools, "debian-containers.tar", name, append(binds, s.image+":/opt/image.tar")...)
	h.replaceTPM(tpmsim.DeviceState(t, hostNumbers[tpmOf]))
	h.WriteFile("/etc/omen-agent/agent.toml", "[tpm]\ndevice = \""+nspawn.TPMDevice(h.tpm)+"\"\n")
	nstest.Run(t, "sh", "-ec", `cp "$0"/* "$1/root/"`, s.offsite, h.RootDir())
	return h
}

// replaceBao boots a new machine with only the packages and the backups. OpenBao's name leads to no machine there.
func (s *lossSite) replaceBao(tpmOf string) {
	h := s.newMachine("bao", tpmOf, openbaoPackage(s.t)+":"+openbaoDeb)
	h.WriteFile("/root/vendor.pem", string(tpmsim.TestCA(s.t).PEM()))
	h.unsealKey = s.unsealKey
	h.bootWithPodman()
	h.mustRun(installServerDebs + " && sed -i 's/^" + hostAddress("bao") + " /10.99.0.99 /' /etc/hosts")
	s.debianHost = h
}

var archiveTimePattern = regexp.MustCompile(`\d{8}T\d{6}Z`)

// followRestore follows a page with the backup of the named machine.
func (s *lossSite) followRestore(p page, machine string) {
	s.t.Helper()
	archives := must.Get(filepath.Glob(s.offsite + "/omen-" + machine + "-*.zip"))(s.t)
	s.values["TIME"] = archiveTimePattern.FindString(filepath.Base(archives[0]))
	s.values["UNSEAL_KEY"] = s.unsealKey
	p.values = s.values
	p.events = map[string]func(*pageRun){"nameMoved": func(*pageRun) { s.moveName() }}
	runPage(s.t, s.tools.Module, p, s.servers.debianHost, s.debianHost)
}

// moveName gives a new machine OpenBao's name and root's SSH key.
func (s *lossSite) moveName() {
	if _, err := os.Stat(s.RootDir() + "/root/.ssh/id_ed25519"); err != nil {
		nstest.Run(s.t, "cp", "-aT", s.sshDir, s.RootDir()+"/root/.ssh")
		s.mustRun("sed -i 's/^10.99.0.99 /" + hostAddress("bao") + " /' /etc/hosts && echo '. /etc/profile.d/openbao.sh' >>.profile")
	}
}

// wantFleetBack checks that every host renews, and is attested under its policy.
func (s *lossSite) wantFleetBack() {
	s.t.Helper()
	for _, h := range []*debianHost{s.servers.debianHost, s.node.debianHost, s.second.debianHost} {
		h.mustRun("omen-agent renew")
	}
	s.node.expect(0, secretOnNode, "from-the-backup")
	for _, uuid := range s.uuids {
		s.waitForAttestations(uuid)
	}
	for _, name := range []string{"node1", "node2"} {
		s.waitForOutput("omen host "+name, `attested.*"?base`)
	}
	s.waitForNoProblems()
}

// wantSafeguards checks that a restored machine's timer is on, and that its backup is saved and copied.
func (s *lossSite) wantSafeguards(h *debianHost) {
	s.t.Helper()
	h.expect(0, "systemctl is-active omen-backup.timer && systemctl start omen-backup.service && ls /var/tmp/offsite", `^omen-`+h.name+`-.*zip$`)
	if h.name == "bao" {
		h.expect(0, timersAreOn+" && "+runFleetCheck, "^active active active$")
	}
}
