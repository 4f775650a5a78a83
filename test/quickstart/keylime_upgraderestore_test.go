// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/releases"
	"funlab.casa/omen/tpmsim"
)

// The test's process serves the distribution's two repositories. The packages in "release" have the names and versions
// of the node's packages, but no files, so the node must not use that repository. "updates" has the package hello.
const (
	mirrorAddress = "10.99.0.1:80"
	mirrorKey     = "/etc/apt/keyrings/mirror.gpg"
	releaseSource = "deb [signed-by=" + mirrorKey + "] http://" + mirrorAddress + "/release ./\n"
	updatesSource = "deb [signed-by=" + mirrorKey + "] http://" + mirrorAddress + "/updates ./\n"
)

// publishScript builds the packages $2, one "NAME VERSION ARCHITECTURE" on each line, and signs them as the repository $1
// in the directory $0.
const publishScript = `cd "$0"
export GNUPGHOME=$0/gpg
trap 'gpgconf --kill gpg-agent' EXIT
[ -e gpg ] || { mkdir -m 0700 gpg; gpg --batch --passphrase '' --quick-generate-key mirror@example.test ed25519 sign never; gpg --export >key.gpg; }
mkdir -p "$1"
echo "$2" | while read -r name version architecture; do
	mkdir -p tree/DEBIAN
	printf 'Package: %s\nVersion: %s\nArchitecture: %s\nMaintainer: <root@example.test>\nDescription: A package\n' $name $version $architecture >tree/DEBIAN/control
	[ $name != hello ] || printf '#!/bin/sh\necho %s\n' $version | install -D /dev/stdin tree/usr/bin/hello
	dpkg-deb -Znone --build tree "$1"
	rm -r tree
done
cd "$1"
rm -f InRelease
apt-ftparchive packages . >Packages
release=$(apt-ftparchive release .)
echo "$release" | gpg --batch --clearsign >InRelease`

// copyToolsScript gives the root directory $0 two of this machine's programs, which the previous manual needs.
const copyToolsScript = `for name in jq apt-ftparchive; do
	install -D -t "$0/opt/tools" /usr/bin/$name $(ldd /usr/bin/$name | grep -o '/\S*')
	echo "#!/bin/sh\nexec /opt/tools/ld-linux* --library-path /opt/tools /opt/tools/$name \"\$@\"" | install /dev/stdin "$0/usr/local/bin/$name"
done`

// imaPathUnit shows the imitated IMA log at the kernel's path, where omen-agent reads it.
const imaPathUnit = `[Unit]
Before=omen-agent.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -c 'mount -t tmpfs none /sys/kernel/security && ln -s /var/lib/ima /sys/kernel/security/ima'
[Install]
WantedBy=multi-user.target
`

const (
	recordingMail    = "#!/bin/sh\n{ echo \"$@\"; cat; } >>/var/tmp/mail\n"
	ownSetting       = "/etc/keylime/verifier.conf.d/10-interval.conf"
	attestedPrograms = "programs checked"
	// siteData prints what no upgrade or restore may change.
	siteData = "omen ca --pem && bao kv get -field=password kv/shared/shop && bao list auth/userpass/users && bao audit list && " +
		"cat /etc/openbao/openbao.hcl /opt/openbao/tls/tls.crt " + ownSetting
	// keepFilesScript collects what the previous manual tells the reader to keep.
	keepFilesScript = `set -e
mkdir kept
cp -a policies /etc/keylime kept/
cp /var/tmp/offsite/*.snap kept/openbao.snap
tar -C / -cf kept/openbao.tar etc/openbao opt/openbao/tls`
)

// An upgradedSite has the layout of the quick start. The previous release has set it up, by its own manual.
type upgradedSite struct {
	*lossSite
	oldManual, mirror, kept string // directories
	data                    string // the output of siteData
	hello                   int    // the newest version of that package
}

// TestUpgradeAndRestoreOfQuickStartSite upgrades a used site, turns on what is new, and reboots. It then loses the
// server twice, and restores a new backup and a snapshot from before the upgrade.
func TestUpgradeAndRestoreOfQuickStartSite(t *testing.T) {
	quick := newMachinesOfQuickStart(t)
	s := &upgradedSite{
		lossSite:  &lossSite{separateSite: &separateSite{containerSite: quick, servers: quick.keylimeEnv}, offsite: t.TempDir(), sshDir: t.TempDir()},
		oldManual: t.TempDir(), mirror: t.TempDir(), kept: t.TempDir(),
	}
	s.image = buildKeylimeImage(t, s.tools)
	s.installPreviousRelease()
	s.followOldChecklist()
	s.addOldRuntimePolicy()
	s.mustRun("systemctl start omen-backup.service && " + keepFilesScript)
	nstest.Run(t, "cp", "-aT", s.RootDir()+"/root/kept", s.kept)
	s.data = s.mustRun(siteData)
	s.wantNothingLost(`policy "base"`)

	s.upgrade()
	s.protect()
	s.replaceUpdatesTimer()
	s.reboot()
	s.restoreNewBackup()
	s.restoreOldSnapshot()

	s.node.violatePolicy()
	s.waitForViolation(s.uuid)
}

// followOld runs sections of a page of the previous manual.
func (s *upgradedSite) followOld(path string, sections ...string) {
	s.t.Helper()
	events := map[string]func(*pageRun){"reboot": func(*pageRun) {}} // the node has imitated IMA since it booted
	runPage(s.t, s.oldManual, page{path: path, sections: sections, values: s.values, events: events, untrustedTPMs: true, hasBuildStep: true}, s.debianHost, s.node.debianHost)
}

func (s *upgradedSite) installPreviousRelease() {
	t := s.t
	nstest.Run(t, "sh", "-ec", `git -C "$0" archive "$1" README.md docs | tar -C "$2" -x`, s.tools.Module, releases.Previous, s.oldManual)
	nstest.Run(t, "sh", "-ec", `install -D -m 0644 -t "$1/root/old" "$0"/*.deb`, releasedPackages(t, s.tools, releases.Previous), s.RootDir())
	s.node.WriteFile("/etc/keylime/agent.conf.d/10-ima.conf", imaListConfig)
	s.node.WriteFile("/etc/systemd/system/ima-path.service", imaPathUnit)
	s.node.mustRun("systemctl enable --now ima-path.service")
	s.mustRun("find -maxdepth 1 -lname 'packages/*' -delete && ln -s old/*.deb . && cp tpm-roots.pem vendor.pem")
	s.WriteFile(ownSetting, "[verifier]\nquote_interval = 3\n")
	s.followOld("README.md", "Quick start")
	s.unsealKey = s.values["UNSEAL_KEY"]
	s.mustRun("echo '. /etc/profile.d/openbao.sh' >>.profile")
	s.pollFaster()
	s.uuid = s.mustRun(verifierAgentCommand + " | grep -oE '[0-9a-f-]{36,}'")
	s.waitForSuccess("bao secrets enable -path=kv kv-v2; bao kv put kv/shared/shop password=only-a-test")
	s.mustRun(`echo 'secrets = ["shop"]' >>fleet.toml && omen apply --yes`)
}

func (s *upgradedSite) followOldChecklist() {
	// Unlike /dev/tpmrm0, a socket serves one program at a time, so auto-unseal cannot share it with omen-agent.
	tpm := must.Get(tpmsim.DeviceState(s.t, hostNumbers["web5"]).Start(tpmsim.Options{}))(s.t)
	s.t.Cleanup(func() { must.OK(s.t, tpm.Stop()) })
	must.OK(s.t, os.Link(tpm.Socket(), s.tpm.Socket()+"2"))
	s.useSoftwareTPMForAutoUnseal()
	s.mustRun("sed -i 's|" + nspawn.TPMDevice(s.tpm) + "|&2|' /usr/local/bin/omen")
	s.followOld("docs/outages.md", "Unseal OpenBao automatically")
	s.waitForNoProblems()
	s.writeProgram("/usr/bin/mail", recordingMail)
	s.followOld("docs/monitoring.md", "Check the whole fleet on a timer")
	s.followOld("docs/outages.md", "Back up OpenBao every night")
	s.writeProgram("/usr/local/bin/omen-copy", offsiteCopy)
	s.mustRun("printf '%s\n' OMEN_BACKUP_COPY=/usr/local/bin/omen-copy OMEN_ALERT=/usr/local/bin/omen-alert >>/etc/omen/backup.env")

	s.values["omen-operator"], s.values["web3"], s.values["nginx"] = "bao-admin", "node1", "agent"
	s.followOld("docs/production.md", "1. Store the policies", "2. Create a login", "Audit permissions", "Keep a record of issued certificates")
	delete(s.values, "nginx")
	s.values["ADMINISTRATOR"] = "ada"
	s.mustRun("bao login -no-print -method=userpass username=ada password=" + s.values["PASSWORD"])
}

// addOldRuntimePolicy also sets up omen-updates.timer, and exports the policy.
func (s *upgradedSite) addOldRuntimePolicy() {
	t := s.t
	listener := must.Get(net.Listen("tcp", mirrorAddress))(t)
	t.Cleanup(func() { listener.Close() })
	go http.Serve(listener, http.FileServer(http.Dir(s.mirror)))
	packages := s.node.mustRun(`dpkg-query --show --showformat='${Package} ${Version} ${Architecture}\n' | grep -v ^omen`)
	nstest.Run(t, "sh", "-ec", publishScript, s.mirror, "release", packages)
	s.publishHello()
	s.useMirror(s.debianHost, releaseSource+updatesSource)
	s.useMirror(s.node.debianHost, updatesSource)
	s.node.mustRun("apt-get update && apt-get install hello")

	s.WriteFile("/mnt/image/usr/bin/true", fileContent("/usr/bin/true"))
	s.WriteFile("/mnt/image/var/lib/dpkg/status", s.node.mustRun("dpkg --status hello")+"\n")
	s.mustRun("chmod +x /mnt/image/usr/bin/true && scp -p node1:/opt/keylime-agent/usr/bin/keylime_agent /mnt/image/usr/bin/")
	s.followOld("docs/keylime.md", "4. Measure programs", "5. Add a runtime policy")
	// The container's stand-ins for a kernel's devices are in no package.
	s.WriteFile("/root/own.sha256", s.node.mustRun("find /etc /usr/{sbin,lib,local} -type f -executable | while read -r file; do "+
		"grep -qxF -e $file -e ${file#/usr} /var/lib/dpkg/info/*.list || sha256sum $file; done")+"\n")
	s.mustRun("omen runtime-policy add base own.sha256")

	nstest.Run(t, "sh", "-ec", copyToolsScript, s.RootDir())
	s.WriteFile("/etc/omen/updates.list", updatesSource)
	s.mustRun("rm /etc/nginx/conf.d/site.conf && systemctl restart nginx.service")
	s.values["192.0.2.11"] = s.node.name
	s.followOld("docs/reference/keylime.md", "Automate updates")
	s.updateHello("systemctl start omen-updates.service")
	s.followOld("docs/keylime.md", "Export the policies")
}

func (s *upgradedSite) useMirror(h *debianHost, sources string) {
	h.WriteFile(mirrorKey, string(must.Get(os.ReadFile(s.mirror+"/key.gpg"))(s.t)))
	h.WriteFile("/etc/apt/sources.list", sources)
}

func (s *upgradedSite) publishHello() {
	s.hello++
	nstest.Run(s.t, "sh", "-ec", publishScript, s.mirror, "updates", "hello "+strconv.Itoa(s.hello)+" all")
}

// updateHello publishes a new version, and runs a command on the server. The node then installs and runs that version.
func (s *upgradedSite) updateHello(command string) {
	s.t.Helper()
	s.publishHello()
	s.mustRun(command)
	s.node.runAndMatch("0", "apt-get update && apt-get --yes upgrade && hello", "^"+strconv.Itoa(s.hello)+"$")
	s.node.measureInstalled("/usr/bin/hello")
	s.waitForAttestations(s.uuid)
}

// wantNothingLost also checks that the node is attested as the pattern says, and that both jobs work.
func (s *upgradedSite) wantNothingLost(attestation string) {
	s.t.Helper()
	s.waitForOutput("omen host node1", "attested by Keylime .*"+attestation)
	s.waitForAttestations(s.uuid)
	s.waitForNoProblems()
	s.expect(1, "omen status | grep 'Another job'")
	s.node.expect(0, secretOnNode, "^only-a-test$")
	if data := s.mustRun(siteData); data != s.data {
		s.t.Errorf("the site's data has changed from\n%s\nto\n%s", s.data, data)
	}
	s.expect(0, "omen audit && "+runFleetCheck+" && systemctl start omen-backup.service && "+timersAreOn, "^active active ")
}

// upgrade follows the changelog and the guide. The site's own timers must keep working.
func (s *upgradedSite) upgrade() {
	const invocations = "systemctl show --value -p InvocationID openbao keylime_agent " + serverUnits
	before := s.mustRun(invocations) + s.node.mustRun(invocations)
	oldVersion := strings.TrimPrefix(s.mustRun("omen version"), "omen ")
	s.mustRun("omen runtime-policy check base node1 && find -maxdepth 1 -lname 'old/*' -delete && ln -s packages/*_amd64.deb .")
	s.mustRun("cp -a /usr/share/omen/updates .")
	s.runPage(s.node, page{path: "docs/upgrade.md#upgrade-omen", values: s.values, untrustedTPMs: true})
	s.mustRun("cp -a updates /usr/share/omen/")
	s.node.measureInstalled("/usr/bin/omen-agent")
	s.waitForSuccess("omen hosts --wide >hosts && ! grep -F " + oldVersion + " hosts")
	if after := s.mustRun(invocations) + s.node.mustRun(invocations); after != before {
		s.t.Errorf("the upgrade has restarted a service:\n%s\n%s", before, after)
	}
	s.expect(0, verifierAgentCommand+s.uuid, `\\"10\\": ?\[\]`)
	s.updateHello("systemctl start omen-updates.service")
	s.wantNothingLost(`policy "base"`)
}

func (s *upgradedSite) protect() {
	const ownFiles = "sha256sum /etc/omen/*.token /var/lib/omen-backup/*.snap; sort /etc/omen/*.env | sha256sum"
	before := s.mustRun(ownFiles)
	s.expect(0, "omen-setup protect && systemctl start omen-backup.service && ls /var/tmp/offsite", `^omen-bao-.*zip$`)
	s.expect(0, "rm /var/tmp/mail && omen-setup protect --alert /usr/local/bin/omen-alert --copy /usr/local/bin/omen-copy && cat /var/tmp/mail", "^warning test")
	wantLines(s.t, before, s.mustRun(ownFiles))
	s.expect(0, "omen backup decrypt $(ls /var/tmp/offsite/*.zip | tail -n 1) | tar -t", "cv_data.sqlite$", "omen-alert$")
}

// replaceUpdatesTimer follows the changelog, whose steps are prose. The node needs no reboot, because it already measures programs.
func (s *upgradedSite) replaceUpdatesTimer() {
	s.useMirror(s.node.debianHost, updatesSource)
	s.node.mustRun("rm /etc/apt/keyrings/omen-updates.gpg /etc/apt/apt.conf.d/51omen-updates")
	s.mustRun(`sed -i 's/^\[host.node1\]/&\nattest_programs = true/' fleet.toml`)
	s.expect(0, "omen-setup keylime-agent --tag v0.2.9 node1")
	s.expect(0, "omen apply --yes")
	s.node.mustRun("apt-get update && apt-get dist-upgrade")
	s.expect(0, "omen apply --yes --wait 15m")
	s.node.measureAgentImage()
	s.mustRun("systemctl disable --now omen-updates.timer && rm -r /etc/systemd/system/omen-updates.* /usr/share/omen/updates " +
		"/var/lib/omen-updates /etc/omen/updates.list /etc/omen/updates-key")
	s.updateHello("true")
	s.wantNothingLost(attestedPrograms)
}

// reboot leaves the unsealing to the server's TPM.
func (s *upgradedSite) reboot() {
	must.OK(s.t, s.PowerOff())
	must.Get(tpm2.Shutdown{ShutdownType: tpm2.TPMSUClear}.Execute(s.tpm))(s.t)
	must.OK(s.t, s.tpm.Reboot())
	s.boot()
	s.restartNode()
}

func (s *upgradedSite) restartNode() {
	s.node.powerOff()
	s.node.powerOn()
	s.node.measureAgentImage()
	s.node.measureInstalled("/usr/bin/omen-agent")
	s.node.measureInstalled("/usr/bin/hello")
	s.node.waitForSuccess("systemctl is-active keylime_agent.service")
	s.wantNothingLost(attestedPrograms)
}

// loseServer boots a new machine with the newest backup.
func (s *upgradedSite) loseServer(tpmOf string) {
	s.destroy(s.debianHost)
	s.replaceBao(tpmOf)
	s.writeProgram("/usr/bin/mail", recordingMail)
	s.mustRun("sh -c '" + importImagesScript + "' podman && : >/etc/apt/sources.list")
	s.pollFaster()
}

func (s *upgradedSite) restoreNewBackup() {
	s.saveBackups(s.debianHost)
	s.updateHello("true")
	s.loseServer("web6")
	s.followRestore(restorePage(), "bao")
	s.updateHello("omen renew node1")
	s.wantNothingLost(attestedPrograms)
	s.expect(0, "ls /var/tmp/offsite", `^omen-bao-.*zip$`)
}

// restoreOldSnapshot uses the current fleet file, as from version control.
func (s *upgradedSite) restoreOldSnapshot() {
	fleetFile := s.mustRun("cat fleet.toml")
	s.loseServer("web7")
	s.useMirror(s.debianHost, releaseSource+updatesSource)
	s.mustRun("rm ./*.zip ./*.snap")
	nstest.Run(s.t, "sh", "-ec", `cp -a "$0"/* "$1/root/"`, s.kept, s.RootDir())
	s.WriteFile("/root/fleet.toml", fleetFile+"\n")
	s.mustRun("tar -C / -xf openbao.tar")
	guide := plainRestorePage("If it also ran Keylime's servers")
	guide.untrustedTPMs = true
	s.followRestore(guide, "bao")
	// The node has run versions that neither the export nor a package source has.
	s.waitForOutput("omen status", `no addition has 1 file.*/usr/bin/hello`)
	s.restartNode()
	s.updateHello("omen renew node1")
}
