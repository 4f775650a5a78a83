// SPDX-License-Identifier: Apache-2.0

//go:build vm

package quickstart

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/tpmsim"
)

const (
	// This firmware enforces Secure Boot with Microsoft's keys.
	ovmfCode = "/usr/share/OVMF/OVMF_CODE_4M.secboot.fd"
	ovmfVars = "/usr/share/OVMF/OVMF_VARS_4M.ms.fd"
	tapName  = "guest0"
	// With random addresses, QEMU translates each library again for each process, which then takes four times as long.
	fastKernelOptions = "norandmaps mitigations=off cryptomgr.notests init_on_alloc=0 audit=0"
	// kvmTimeout limits how long the guest may take to start its boot if KVM works.
	kvmTimeout = 20 * time.Second
	// guestTimeout limits a boot or a shutdown. It only catches a hang.
	guestTimeout = 10 * time.Minute
)

// A guest is a QEMU virtual machine. Its only network is the test's bridge. Its disk, UEFI variables
// and TPM state survive a power cut.
type guest struct {
	*debianHost
	dir         string
	secureBoot  bool // see guestImage
	tpmState    *tpmsim.State
	emulated    bool
	qemu, swtpm *guestProcess
}

// addGuest installs and boots a guest that the server reaches over SSH.
func (e *keylimeEnv) addGuest(name string, image guestImage) *guest {
	t := e.t
	t.Helper()
	g := &guest{dir: t.TempDir(), secureBoot: image.secureBoot, tpmState: tpmsim.DeviceState(t, hostNumbers[name])}
	sshDir := filepath.Join(e.RootDir(), "root/.ssh")
	g.debianHost = &debianHost{t: t, name: name, sshArgs: []string{
		"-F", "none", "-i", sshDir + "/id_ed25519", "-o", "UserKnownHostsFile=" + sshDir + "/known_hosts",
		"-o", "BatchMode=yes", "-o", "IdentityAgent=none", "-o", "ServerAliveInterval=20",
		"-o", "ControlMaster=auto", "-o", "ControlPersist=yes", "-o", "ControlPath=" + g.path("ssh"), "root@" + hostAddress(name),
	}}
	writeDisk(t, g.path("disk"), e.buildImage(name, image))
	if g.secureBoot {
		runLocally(t, "dd", "if="+e.imageFile(image, "esp.img"), "of="+g.path("disk"), "bs=1M", "seek=1", "conv=notrunc")
		runLocally(t, "cp", ovmfVars, g.path("variables"))
	}
	e.mustRun("echo " + hostAddress(name) + " $(cat /mnt/image/etc/ssh/ssh_host_ed25519_key.pub) >>.ssh/known_hosts")
	runLocally(t, "ip", "tuntap", "add", tapName, "mode", "tap")
	runLocally(t, "ip", "link", "set", tapName, "master", bridgeName, "up")

	g.powerOn()
	if !g.startsToBoot() {
		t.Logf("KVM cannot run the guest, so it is emulated:\n%s", g.log("qemu"))
		g.cutPower()
		g.emulated = true
		g.powerOn()
	}
	t.Cleanup(func() {
		g.cutPower()
		if t.Failed() {
			t.Logf("the guest's console:\n%s", g.log("console"))
		}
	})
	g.waitForBoot()
	logOnFailure(g.debianHost)
	return g
}

func (g *guest) path(name string) string { return filepath.Join(g.dir, name) }

// log returns the end of a log, without the firmware's terminal escapes.
func (g *guest) log(name string) string {
	text, err := os.ReadFile(g.path(name + ".log"))
	if err != nil {
		return err.Error()
	}
	return strings.ReplaceAll(string(text[max(0, len(text)-5000):]), "\x1b", "")
}

// powerOn starts the TPM and the machine, and does not wait for the boot.
func (g *guest) powerOn() {
	g.t.Helper()
	must.OK(g.t, os.RemoveAll(g.path("tpm")))
	g.swtpm = g.start("swtpm", "swtpm", "socket", "--tpm2", "--tpmstate", "dir="+g.tpmState.Dir(), "--ctrl", "type=unixio,path="+g.path("tpm"))
	wait.ForSuccess(g.t, time.Minute, func(context.Context) error {
		_, err := os.Stat(g.path("tpm"))
		return err
	})
	if !g.secureBoot {
		g.extractKernel()
	}
	g.qemu = g.start("qemu", "qemu-system-x86_64", slices.Concat(g.qemuArgs(), g.bootArgs())...)
}

func (g *guest) qemuArgs() []string {
	accelerator := []string{"-accel", "kvm", "-cpu", "host"}
	if g.emulated {
		// Under QEMU 7.2, a kernel has panicked with corrupt flags where its allocator retries CMPXCHG16B.
		accelerator = []string{"-accel", "tcg", "-cpu", "qemu64,+rdrand,-cx16"}
	}
	return append(accelerator, "-m", "1024",
		"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot", "-serial", "file:"+g.path("console.log"),
		"-drive", "if=none,id=disk,format=raw,file="+g.path("disk"), "-device", "nvme,drive=disk,serial=omen,bootindex=1",
		"-chardev", "socket,id=tpm,path="+g.path("tpm"), "-tpmdev", "emulator,id=tpm,chardev=tpm", "-device", "tpm-crb,tpmdev=tpm",
		"-netdev", "tap,id=lan,script=no,downscript=no,ifname="+tapName, "-device", "virtio-net-pci,netdev=lan,romfile=")
}

func (g *guest) bootArgs() []string {
	if !g.secureBoot {
		return []string{
			"-machine", "q35", "-kernel", g.path("vmlinuz"), "-initrd", g.path("initrd.img"),
			"-append", "root=UUID=" + rootUUID + " ro " + kernelOptions + " " + fastKernelOptions,
		}
	}
	return []string{
		"-machine", "q35,smm=on", "-global", "driver=cfi.pflash01,property=secure,value=on", "-global", "ICH9-LPC.disable_s3=1",
		"-drive", "if=pflash,format=raw,readonly=on,file=" + ovmfCode,
		"-drive", "if=pflash,format=raw,file=" + g.path("variables"),
	}
}

// extractKernel copies the default kernel and its initrd from the stopped guest's disk, in place of a boot loader.
func (g *guest) extractKernel() {
	g.t.Helper()
	runLocally(g.t, "sh", "-ec", `cd "$0"
for name in vmlinuz initrd.img; do
	target=$(debugfs -R "stat $name" "$1" | sed -n 's/^Fast link dest: "\(.*\)"/\1/p')
	debugfs -R "cat $target" "$1" >$name
	[ -s $name ]
done`, g.dir, fmt.Sprintf("disk?offset=%d", rootOffset))
}

// startsToBoot reports whether the guest reaches its boot loader or its initrd. /dev/kvm may be missing,
// or may lack the system management mode that Secure Boot needs.
func (g *guest) startsToBoot() bool {
	marker := regexp.MustCompile("BdsDxe: starting|/dev/nvme0n1p2: clean")
	started := func() bool { return marker.MatchString(g.log("console")) }
	deadline := time.Now().Add(kvmTimeout)
	wait.For(g.t, guestTimeout, "the start of the boot", func() bool { return started() || g.qemu.hasExited() || time.Now().After(deadline) })
	return started()
}

// waitForNetwork waits until the guest's kernel refuses a connection to a closed port.
func (g *guest) waitForNetwork() {
	g.t.Helper()
	wait.For(g.t, guestTimeout, "the guest's network", func() bool {
		dialer := net.Dialer{Timeout: time.Second}
		_, err := dialer.DialContext(g.t.Context(), "tcp", hostAddress(g.name)+":9")
		return errors.Is(err, syscall.ECONNREFUSED)
	})
}

// waitForBoot waits until systemd has finished booting, and checks Secure Boot.
func (g *guest) waitForBoot() {
	g.t.Helper()
	wait.ForSuccess(g.t, guestTimeout, func(ctx context.Context) error {
		if g.qemu.hasExited() {
			g.t.Fatalf("QEMU has exited:\n%s", g.log("qemu"))
		}
		dialer := net.Dialer{Timeout: time.Second}
		conn, err := dialer.DialContext(ctx, "tcp", hostAddress(g.name)+":22")
		if err != nil {
			return err
		}
		return conn.Close()
	})
	g.waitForOutput("systemctl is-system-running --wait", "^(running|degraded)$")
	if g.secureBoot {
		g.runAndMatch("0", "dmesg", "secureboot: Secure boot enabled")
	}
}

// reboot shuts the guest down cleanly, and boots it again.
func (g *guest) reboot() {
	g.t.Helper()
	g.shutDown()
	g.powerOn()
	g.waitForBoot()
}

func (g *guest) shutDown() {
	g.t.Helper()
	g.tryRun("systemctl reboot") // the connection may close before the command returns
	wait.For(g.t, guestTimeout, "the guest's shutdown", g.qemu.hasExited)
	g.cutPower()
}

// changeDBX revokes another image in the stopped guest's UEFI variables. An update from inside the
// guest would need Microsoft's signature. OVMF's dbx has one entry, the hash of an empty file.
func (g *guest) changeDBX() {
	g.t.Helper()
	placeholder := sha256.Sum256(nil)
	revoked := sha256.Sum256([]byte("a vulnerable boot loader"))
	variables := must.Get(os.ReadFile(g.path("variables")))(g.t)
	must.OK(g.t, os.WriteFile(g.path("variables"), bytes.ReplaceAll(variables, placeholder[:], revoked[:]), 0o600))
}

// takeSnapshot copies the running guest's disk, as a hypervisor does.
func (g *guest) takeSnapshot() {
	g.t.Helper()
	g.mustRun("sync")
	must.OK(g.t, g.qemu.process.Signal(syscall.SIGSTOP))
	runLocally(g.t, "cp", "--sparse=always", g.path("disk"), g.path("snapshot"))
	must.OK(g.t, g.qemu.process.Signal(syscall.SIGCONT))
}

// restoreSnapshot shuts the guest down, and boots it from the copy of takeSnapshot. The TPM keeps its state.
func (g *guest) restoreSnapshot() {
	g.t.Helper()
	g.shutDown()
	must.OK(g.t, os.Rename(g.path("snapshot"), g.path("disk")))
	g.powerOn()
	g.waitForBoot()
}

// cutPower kills the machine and its TPM, so that neither can save its state.
func (g *guest) cutPower() {
	g.qemu.kill()
	g.swtpm.kill()
	must.OK(g.t, os.RemoveAll(g.path("ssh"))) // the shared connection is dead
}

// A guestProcess is QEMU or swtpm.
type guestProcess struct {
	process *os.Process
	cancel  context.CancelFunc
	exited  chan struct{}
}

func (g *guest) start(logName, program string, args ...string) *guestProcess {
	g.t.Helper()
	log := must.Get(os.Create(g.path(logName + ".log")))(g.t)
	defer log.Close()
	// The guest outlives the test's context, so that a cleanup can read its journal.
	ctx, cancel := context.WithCancel(context.WithoutCancel(g.t.Context()))
	p := &guestProcess{cancel: cancel, exited: make(chan struct{})}
	command := exec.CommandContext(ctx, program, args...)
	command.Stdout = log
	command.Stderr = log
	must.OK(g.t, command.Start())
	p.process = command.Process
	go func() {
		defer close(p.exited)
		_ = command.Wait() // fails after kill
	}()
	return p
}

func (p *guestProcess) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

func (p *guestProcess) kill() {
	p.cancel()
	<-p.exited
}
