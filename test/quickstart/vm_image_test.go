// SPDX-License-Identifier: Apache-2.0

//go:build vm

package quickstart

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

const (
	rootUUID = "11111111-2222-4333-8444-555555555555"
	// rootOffset is the start of the root partition on the disk.
	rootOffset = 17 << 20
	// In kernelOptions, no_timer_check disables a test that can fail under emulation, and panic=-1
	// makes QEMU exit if the kernel panics.
	kernelOptions = "console=ttyS0 no_timer_check panic=-1 quiet"
)

// A guestImage describes the system that a guest is installed with.
type guestImage struct {
	name string // of its directory in the module's .cache
	// secureBoot marks an image from test/setup/secure-boot-image.sh, which boots through UEFI, shim and
	// GRUB, and has a Keylime agent. QEMU loads the kernel of any other image itself, which is faster.
	secureBoot    bool
	kernelOptions string            // in addition to the common options
	files         map[string]string // in addition to guestFiles
	units         []string          // to enable
	maskedUnits   []string
}

// cachePath returns the path of one of the image's files, relative to the module's .cache directory.
func (i guestImage) cachePath(name string) string { return i.name + "/" + name }

// mirrorSource is the apt source for the repository of serveUpdates.
const mirrorSource = "deb http://bao.example.test/updates ./\n"

// guestFiles returns the configuration that an installer would write. The guest has no default
// route and no name server.
func guestFiles(name, extraOptions string) map[string]string {
	options := strings.TrimSpace(kernelOptions + " " + extraOptions)
	return map[string]string{
		"/etc/hostname":    name + "\n",
		"/etc/hosts":       fmt.Sprintf("127.0.0.1 localhost\n%s %s\n%s bao.example.test\n", hostAddress(name), name, hostAddress("bao")),
		"/etc/resolv.conf": "",
		"/etc/fstab":       "UUID=" + rootUUID + " / ext4 defaults 0 0\n",
		"/root/.profile":   "export DEBIAN_FRONTEND=noninteractive\n",

		"/etc/systemd/network/lan.network": "[Match]\nType=ether\n[Network]\nLinkLocalAddressing=no\nAddress=" + hostAddress(name) + "/24\n",
		"/etc/apt/sources.list":            "",
		// omen-agent waits for a service as long as systemd does. On a busy machine, the emulated Python
		// agent needs more than its unit's 60 seconds.
		"/etc/systemd/system/keylime_agent.service.d/slow.conf": "[Service]\nTimeoutStartSec=5min\n",
		// The default key exchange takes seconds under emulation.
		"/etc/ssh/sshd_config.d/fast.conf": "KexAlgorithms curve25519-sha256\n",

		// update-grub replaces this grub.cfg, with the same options, when a kernel is installed.
		"/boot/grub/grub.cfg": "linux /vmlinuz root=UUID=" + rootUUID + " ro " + options + "\ninitrd /initrd.img\nboot\n",
		"/etc/default/grub":   "GRUB_TIMEOUT=0\nGRUB_TERMINAL=console\nGRUB_CMDLINE_LINUX=\"" + options + "\"\n",
	}
}

// buildImage creates the guest's root file system at /mnt/image on the server, where the manual
// expects the trusted image. It has nothing from Omen, and no IMA policy.
func (e *keylimeEnv) buildImage(name string, image guestImage) debian.Root {
	t := e.t
	t.Helper()
	root := debian.Root(filepath.Join(e.RootDir(), "mnt/image"))
	must.OK(t, root.Unpack(t.Context(), e.tools.Module, image.cachePath("root.tar")))
	files := guestFiles(name, image.kernelOptions)
	maps.Copy(files, image.files)
	for path, content := range files {
		must.OK(t, root.WriteFile(path, content))
	}
	must.OK(t, root.WriteFile("/root/.ssh/authorized_keys", e.sshKey))
	if image.secureBoot {
		runLocally(t, "cp", e.imageFile(image, "updates/key.gpg"), string(root)+"/etc/apt/trusted.gpg.d/mirror.gpg")
		installKeylimeAgent(t, e.tools, root)
	}
	must.OK(t, root.Chroot(t.Context(), "sh", "-ec", `systemd-sysusers
chmod 644 /etc/hostname /etc/resolv.conf # mmdebstrap can leave them executable
systemctl enable systemd-networkd.service `+strings.Join(image.units, " ")+`
systemctl mask serial-getty@ttyS0.service getty@tty1.service getty-static.service `+strings.Join(image.maskedUnits, " ")))
	return root
}

func (e *keylimeEnv) imageFile(image guestImage, name string) string {
	return filepath.Join(e.tools.Module, ".cache", image.cachePath(name))
}

// installKeylimeAgent installs the Rust agent if KEYLIME_AGENT names one, and otherwise Keylime's
// last Python agent.
func installKeylimeAgent(t *testing.T, tools testnet.Tools, root debian.Root) {
	t.Helper()
	const program, scriptPath = "/usr/bin/keylime_agent", "/usr/libexec/keylime/agent.py"
	must.OK(t, root.InstallKeylime(tools.Venv))
	must.OK(t, os.MkdirAll(string(root)+"/usr/libexec/keylime", 0o755))
	if rust := os.Getenv(testnet.RustAgentEnv); rust != "" {
		runLocally(t, "install", rust, string(root)+program)
		return
	}
	script, _ := tools.PythonAgent(scriptPath) // the image has its own Python and libraries
	command := "KEYLIME_TEST=on KEYLIME_DIR=/var/lib/keylime PYTHONPATH=/opt/keylime-agent python3 " + scriptPath
	must.OK(t, root.WriteFile(scriptPath, string(script)))
	must.OK(t, root.WriteFile(program, "#!/bin/sh\n# Like an agent with payload_key_password, this agent has a separate payload key.\n"+
		"exec env TPM2TOOLS_TCTI=device:/dev/tpmrm0 KEYLIME_AGENT_IMA_ML_PATH="+kernelIMALog+
		" KEYLIME_AGENT_ENABLE_REVOCATION_NOTIFICATIONS=false "+command+"\n"))
	must.OK(t, os.Chmod(string(root)+program, 0o755))
}

// writeDisk creates a disk with a GPT, room for an EFI system partition, and a copy of root.
func writeDisk(t *testing.T, disk string, root debian.Root) {
	t.Helper()
	runLocally(t, "sh", "-ec", `truncate --size=2100M "$1"
printf 'label: gpt\nstart=1M,size=16M,type=U\nstart=17M,size=2048M,type=L\n' | sfdisk --quiet --no-tell-kernel "$1"
mke2fs -q -F -t ext4 -U "$3" -E offset="$4" -d "$2" "$1" 2048M`, "sh", disk, string(root), rootUUID, strconv.Itoa(rootOffset))
}

// serveUpdates publishes the guest's updates from /srv/updates on the server.
func (e *keylimeEnv) serveUpdates(image guestImage) {
	e.t.Helper()
	runLocally(e.t, "cp", "--recursive", e.imageFile(image, "updates"), filepath.Join(e.RootDir(), "srv"))
	e.mustRun("ln -s /srv/updates /var/www/html/ && rm /etc/nginx/conf.d/site.conf && systemctl restart nginx.service")
}

// useOlderAgentPackage replaces the operator's omen-agent package with one that has the same code,
// but a lower version and therefore another digest. "make test-vm" builds its binary.
func (e *keylimeEnv) useOlderAgentPackage() {
	e.t.Helper()
	e.mustRun("dpkg-deb --raw-extract omen-agent_*.deb older && rm omen-agent_*.deb older/DEBIAN/md5sums")
	runLocally(e.t, "install", filepath.Join(e.tools.Module, ".cache/older-omen-agent"), filepath.Join(e.RootDir(), "root/older/usr/bin/omen-agent"))
	version := strings.TrimPrefix(e.mustRun("older/usr/bin/omen-agent version"), "omen-agent v")
	e.mustRun("sed -i 's/^Version: .*/Version: " + strings.Replace(version, "-", "~", 1) + "-1/' older/DEBIAN/control")
	e.mustRun("dpkg-deb -Znone --build older .")
}

// useCurrentAgentPackage undoes useOlderAgentPackage.
func (e *keylimeEnv) useCurrentAgentPackage() {
	e.t.Helper()
	e.mustRun("rm omen-agent_*.deb && ln -s packages/omen-agent_*_amd64.deb .")
}

// runLocally runs a command in the test's own namespaces.
func runLocally(t *testing.T, name string, args ...string) {
	t.Helper()
	if output, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s %q: %v\n%s", name, args, err, output)
	}
}
