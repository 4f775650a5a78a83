// SPDX-License-Identifier: Apache-2.0

//go:build long

package install

import (
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
)

// A packageManager describes apt or dnf, and the parts of the documentation that use it.
type packageManager struct {
	name         string
	section      string // title of the doc section with the installation steps
	upgradeBlock int    // index of the code block in the doc section "Upgrade"
	newMachine   func(t *testing.T) shell
	// downloadOtherArchScript is a script that downloads the omen-agent package for the other CPU
	// architecture into the working directory.
	downloadOtherArchScript string
	corruptions             []corruption
}

// A corruption is a change to a published repository that the package manager must reject.
type corruption struct{ name, script, reason string }

// corruptFilesScript returns a script that overwrites a few bytes of each file that matches pattern,
// without changing its size.
func corruptFilesScript(pattern string) string {
	return "for file in " + pattern + `; do printf changed | dd of="$file" bs=1 seek=200 conv=notrunc status=none; done`
}

const replaceKeyScript = `export GNUPGHOME=$(mktemp -d)
trap 'gpgconf --kill all; rm -rf "$GNUPGHOME"' EXIT
gpg --batch --passphrase '' --quick-generate-key other@example.test rsa2048 sign never
gpg --armor --export >omen.asc`

func packageManagers() []packageManager {
	debArch, rpmArch := "arm64", "aarch64"
	if runtime.GOARCH == "arm64" {
		debArch, rpmArch = "amd64", "x86_64"
	}
	return []packageManager{{
		name: "apt", section: "Install with apt", upgradeBlock: 0, newMachine: newAPTMachine,
		downloadOtherArchScript: "dpkg --add-architecture " + debArch + "; apt-get update; apt-get download omen-agent:" + debArch + "; ls omen-agent_*_" + debArch + ".deb",
		corruptions: []corruption{
			{"release", "sed -i 's/^Label: Omen/Label: Evil/' apt/InRelease", "BADSIG"},
			{"index", "sed -i 's/^Section: admin/Section: other/' apt/Packages; " + corruptFilesScript("apt/Packages.gz"), "Hash Sum mismatch"},
			{"package", corruptFilesScript("apt/omen-agent_*.deb"), "Hash Sum mismatch"},
			{"unsigned", "rm apt/InRelease", "is not signed"},
			{"key", replaceKeyScript, "NO_PUBKEY"},
		},
	}, {
		name: "dnf", section: "Install with dnf", upgradeBlock: 1, newMachine: newDNFMachine,
		downloadOtherArchScript: "dnf install -y --forcearch " + rpmArch + " --downloadonly --destdir . omen-agent." + rpmArch + "; ls omen-agent-*." + rpmArch + ".rpm",
		corruptions: []corruption{
			{"repomd", "sed -i 's/<revision>/<revision>1/' rpm/repodata/repomd.xml", "Bad GPG signature"},
			{"index", corruptFilesScript("rpm/repodata/*-primary.xml.gz"), "checksum doesn't match"},
			{"package", corruptFilesScript("rpm/omen-agent-*.rpm"), "checksum doesn't match"},
			{"unsigned", "rm rpm/repodata/repomd.xml.asc", "GPG signature is not available"},
			{"key", replaceKeyScript, "Bad GPG signature"},
		},
	}}
}

// addRepositoryScript returns the documented commands that add the repository in a directory of the server.
func (m packageManager) addRepositoryScript(p *publisher, dir string) string {
	blocks := p.docs[m.section]
	return strings.Replace(p.adapt(blocks[0]+blocks[1], firstVersion), "/current", "/"+dir, 1)
}

func (m packageManager) installAgentScript(p *publisher) string  { return p.docs[m.section][2] }
func (m packageManager) installServerScript(p *publisher) string { return p.docs[m.section][3] }
func (m packageManager) upgradeScript(p *publisher) string       { return p.docs["Upgrade"][m.upgradeBlock] }

// newAPTMachine returns a minimal Debian system that excludes /usr/share/doc and has no package sources.
func newAPTMachine(t *testing.T) shell {
	t.Helper()
	root := debian.Root(t.TempDir() + "/root")
	must.OK(t, root.Unpack(t.Context(), repoRoot, "debian-web.tar"))
	machine := isolatedShell(`mount --rbind /dev "$dir/dev"; mount -t proc proc "$dir/proc"; exec chroot "$dir" "$@"`, string(root))
	machine.mustRun(t, "rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*")
	return machine
}

const enterOverlayScript = `for top in usr etc var root; do
	mkdir -p "$dir/$top/upper" "$dir/$top/work"
	mount -t overlay -o "lowerdir=/$top,upperdir=$dir/$top/upper,workdir=$dir/$top/work" none "/$top"
done
mount -t tmpfs none /run
cd /root
exec "$@"`

// prepareDNFScript hides this machine's packages, and tells rpm that systemd is installed.
const prepareDNFScript = `rm -rf /root/.rpmdb /var/lib/rpm /etc/yum.repos.d /usr/bin/omen /usr/bin/omen-agent /usr/lib/openbao
printf '%s\n' 'Name: systemd' 'Version: 1' 'Release: 1' 'Summary: stub' 'License: none' 'BuildArch: noarch' \
	'Provides: system-release(releasever) = 1' %description %files >systemd.spec
rpmbuild --quiet -bb systemd.spec
rpm --install rpmbuild/RPMS/noarch/systemd-1-1.noarch.rpm`

// newDNFMachine returns a shell on this machine in which overlays keep all changes to the system
// directories private.
func newDNFMachine(t *testing.T) shell {
	t.Helper()
	if _, err := exec.LookPath("dnf"); err != nil {
		t.Fatalf("%v: run apt-get install dnf", err)
	}
	dir := t.TempDir()
	// Mount a tmpfs, because the temporary directory may be on overlayfs, which cannot hold the
	// upper layer of another overlay.
	shellIn(dir).mustRun(t, `mount -t tmpfs none "$PWD"`)
	t.Cleanup(func() { must.OK(t, exec.Command("umount", dir).Run()) })
	machine := isolatedShell(enterOverlayScript, dir)
	machine.mustRun(t, prepareDNFScript)
	return machine
}
