// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/wait"
)

// TestRestoreLosesNoChange destroys the server after a colleague's changes, and after a secret that no backup has.
func TestRestoreLosesNoChange(t *testing.T) {
	s := newUsedQuickStartSite(t)
	s.mustRun("systemctl is-active omen-backup-changes.timer && systemctl stop omen-backup-changes.timer omen-backup-changes.service")
	workstation := s.addColleague()
	s.mustRun("bao kv put kv/hosts/node1/early password=before-the-backup")
	workstation.mustRun(`sed -i 's/"shop"/&, "early"/' fleet.toml && echo '# by a colleague' >>fleet.toml && omen apply --yes && omen quarantine --yes node2`)
	saved := workstation.mustRun("cat fleet.toml")
	s.awaitAutomaticBackup()

	s.mustRun("bao kv put kv/shared/late password=shared && bao kv put kv/hosts/node1/late password=only-copy")
	workstation.mustRun(`sed -i 's/"early"/&, "late"/' fleet.toml && omen apply --yes`)
	const secrets = "omen-agent secrets >/dev/null 2>&1; cd /run/omen-agent/secrets && cat shop/password early/password late/password"
	wantSecrets := func() { s.node.expect(0, secrets, "^from-the-backupbefore-the-backuponly-copy$") }
	wantSecrets()
	s.destroy(s.debianHost)

	s.replaceBao("web6")
	s.mustRun("sh -c '" + importImagesScript + "' podman")
	s.expect(0, fmt.Sprintf("printf '%%s\\n' %s grace correct-horse | omen-setup restore --yes omen-bao-*.zip", s.unsealKey), "^Next steps", "fleet file that .*ada")
	s.moveName()
	if restored := s.mustRun("cat fleet.toml"); restored != saved {
		t.Errorf("the fleet file is:\n%s", restored)
	}
	wantSecrets()
	s.second.expect(3, "omen-agent renew")
	s.mustRun("bao kv put kv/shared/late password=shared")
	s.expect(10, "omen apply --yes --wait 1h", "only copy of the secret late", "did not wait for node2")
	s.expect(10, "omen status", "^node1 .*only copy of the secret late", "^node2 .*uarantined")
	s.expect(10, "omen plan --prune", "only copy of the secret late, which this plan deletes")
	wantSecrets()

	s.mustRun(`sed -i 's/"early"/&, "late"/' fleet.toml && omen enable --yes node2`)
	guide := page{path: "docs/secrets.md#store-a-hosts-only-copy-again", values: map[string]string{"web3": "node1", "shop": "late"}}
	runPage(t, s.tools.Module, guide, s.debianHost)
	wantSecrets()
	s.pollFaster()
	s.wantFleetBack()
}

// addColleague returns a workstation with an operator's login, root's SSH key and the fleet file.
func (s *lossSite) addColleague() *debianHost {
	h := newHostFromImage(s.t, s.tools, "debian-web.tar", "node3")
	h.boot()
	nstest.Run(s.t, "cp", "-aT", s.RootDir()+"/root/.ssh", h.RootDir()+"/root/.ssh")
	s.mustRun("bao write auth/userpass/users/ada password=correct-horse token_policies=omen-operator")
	h.WriteFile("/root/token", s.mustRun("bao write -field=token auth/userpass/login/ada password=correct-horse"))
	h.WriteFile("/root/ca.pem", s.mustRun(`cat "$BAO_CACERT"`))
	h.WriteFile("/root/fleet.toml", s.mustRun("cat fleet.toml")+"\n")
	h.mustRun("dpkg --install packages/omen_*_amd64.deb && echo '" + guideAddress + "export BAO_CACERT=/root/ca.pem BAO_TOKEN_PATH=/root/token' >>.profile")
	return h
}

// awaitAutomaticBackup keeps the next backup that the timer causes. It makes the machine forget the earlier ones,
// which saves ten minutes.
func (s *lossSite) awaitAutomaticBackup() {
	const isIdle = "[ $(systemctl show --value --property=ActiveState omen-backup.service) = inactive ]"
	s.waitForSuccess(isIdle)
	s.mustRun(`sed -i 's/"runs":\[.*\]/"runs":[]/' /var/lib/omen/backup-changes.json; rm -rf /var/tmp/offsite; systemctl start omen-backup-changes.timer`)
	wait.For(s.t, 10*time.Minute, "the timer's backup", func() bool {
		copies, _ := filepath.Glob(s.RootDir() + "/var/tmp/offsite/*.snap")
		return len(copies) > 0
	})
	s.waitForSuccess(isIdle)
	nstest.Run(s.t, "sh", "-ec", `cp "$0"/var/tmp/offsite/* "$1"; cp -a "$0/root/.ssh/." "$2"`, s.RootDir(), s.offsite, s.sshDir)
}

// TestRestoreInPlaceRepairsStorage rehearses on the live server, and then damages its storage.
func TestRestoreInPlaceRepairsStorage(t *testing.T) {
	s := newUsedQuickStartSite(t)
	s.useSoftwareTPMForAutoUnseal()
	s.mustRun("echo " + s.unsealKey + " | omen auto-unseal --yes --tpm " + nspawn.TPMDevice(s.tpm))
	s.waitForNoProblems()
	s.saveBackups(s.debianHost)
	s.mustRun("cp /var/tmp/offsite/* . && cp /etc/omen/backup.token stolen")
	const describe = "systemctl show --value --property=MainPID keylime_verifier.service keylime_registrar.service; bao read -field=tpm_ids auth/tpm/host/bao; " +
		"sha256sum /etc/openbao/* /etc/omen/*.env /var/lib/omen/auto-unseal.json"
	const server = "systemctl show --value --property=MainPID openbao.service"
	before, pid := s.mustRun(describe), s.mustRun(server)
	s.followRestore(page{path: "docs/outages.md#rehearse-a-restore"}, "bao")
	s.expect(0, server+" && test ! -e /var/lib/omen-restore", "^"+pid+"$")

	s.mustRun("bao kv put kv/hosts/node1/shop password=only-copy")
	s.node.expect(0, "omen-agent secrets >/dev/null && "+secretOnNode, "only-copy")
	s.mustRun("systemctl stop omen-agent.service") // unlike a real TPM, the software TPM serves one program at a time
	s.mustRun("systemctl stop openbao.service && dd if=/dev/urandom of=/opt/openbao/data/vault.db bs=64k count=1 conv=notrunc && " +
		"{ systemctl start openbao.service; ! bao status; }")
	s.followRestore(page{path: "docs/outages.md#repair-the-storage-or-go-back"}, "bao")
	s.mustRun("systemctl is-active omen-auto-unseal.service && systemctl start omen-agent.service")
	s.expect(0, "ls /opt/openbao/data/before-restore-*", "^vault.db$")
	if after := s.mustRun(describe); after != before {
		t.Errorf("the restore has changed\n%s\nto\n%s", before, after)
	}
	s.expect(2, "BAO_TOKEN_PATH=stolen bao token lookup", "permission denied")
	s.node.expect(0, "omen-agent secrets >/dev/null 2>&1; "+secretOnNode, "only-copy")
	s.mustRun("bao kv put kv/hosts/node1/shop password=from-the-backup")
	s.wantFleetBack()
	s.wantSafeguards(s.debianHost)
}
