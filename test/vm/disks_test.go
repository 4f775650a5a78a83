// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package vm_test

import (
	"context"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/loginkeyfile"
	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/tpmsim"
)

const (
	// These kernel arguments make the emulated guest several times faster.
	diskRoot = normalInit + " quiet norandmaps mitigations=off cryptomgr.notests init_on_alloc=0 audit=0 systemd.condition_needs_update=0 systemd.getty_auto=0"
	// With overlayRoot, Debian's overlayroot keeps all changes in memory.
	overlayRoot = diskRoot + " overlayroot=tmpfs"
	websiteName = "web7.example.test"
	joinUnit    = "omen-join-at-boot.service"
)

// TestDisklessHostJoinsAtEachBoot boots an image that never joins on disk. After each reboot, the host
// must get a certificate with a new login key, without any action of the operator.
func TestDisklessHostJoinsAtEachBoot(t *testing.T) {
	h := newFleetHost(t, func(h *fleetHost, root debian.Root) {
		guide := must.Get(mdtest.ReadPage("../../docs/hosts.md#add-a-diskless-host"))(t)
		unit := strings.Replace(mdtest.ParseBlocks(string(guide))[0].Text, "omen-agent join https://bao.example.test:8200 JOIN_HASH nginx", h.joinCommand, 1)
		must.OK(t, root.WriteFile("/etc/systemd/system/"+joinUnit, unit))
		must.OK(t, root.Chroot(h.Context, "systemctl", "enable", joinUnit))
	})
	h.boot(overlayRoot)
	h.enrolTPM()
	h.wantHealthy()
	keys := map[string]bool{h.shell("omen-agent identity --login-key"): true}
	for range 2 {
		h.shutDown()
		h.boot(overlayRoot)
		h.wantHealthy()
		h.shell("[ $(findmnt -no FSTYPE /) = overlay ]")
		keys[h.shell("omen-agent identity --login-key")] = true
	}
	h.wantRenewal()
	h.shell("unshare --mount sh -c 'mount --bind /dev/null " + loginkeyfile.Path + "; omen-agent login' 2>&1 | grep 'refused: login-key'")
	if len(keys) != 3 {
		t.Errorf("three boots had the login keys %v", keys)
	}
}

// encryptDiskScript leaves the TPM as the only way to unlock the second disk.
const encryptDiskScript = `head -c 32 /dev/urandom >/run/key
cryptsetup luksFormat --batch-mode --pbkdf pbkdf2 --pbkdf-force-iterations 1000 /dev/vda /run/key
systemd-cryptenroll --unlock-key-file=/run/key --tpm2-device=auto --tpm2-pcrs=7 --wipe-slot=password /dev/vda
echo 'data /dev/vda none tpm2-device=auto,headless' >/etc/crypttab`

// TestTPMAlsoUnlocksDisk tries both orders, because systemd-cryptenroll persists a storage root key, which
// omen-agent uses if it exists.
func TestTPMAlsoUnlocksDisk(t *testing.T) {
	t.Run("joined first", func(t *testing.T) {
		h := newFleetHost(t, nil)
		h.boot(diskRoot)
		h.join()
		h.shell(encryptDiskScript)
		h.wantUnlockedWithoutOpenBao(diskRoot, h.served())
		h.wantRenewal()
	})
	// This host then runs under an overlay, so each boot returns to the state that the join has left on the disk.
	t.Run("encrypted first", func(t *testing.T) {
		h := newFleetHost(t, nil)
		h.boot(diskRoot)
		h.shell(encryptDiskScript)
		h.join()
		onDisk := h.served()
		for range 2 {
			h.wantUnlockedWithoutOpenBao(overlayRoot, onDisk)
			h.wantRenewal()
		}
	})
}

// A fleetHost is a VM with nginx and an empty second disk, in a fleet that "omen init" has set up.
type fleetHost struct {
	*testHost
	network     *testnet.Network
	operator    *testnet.Operator
	roots       *x509.CertPool
	joinCommand string
}

// newFleetHost creates a host that has not joined. prepare may change its image, and may be nil.
func newFleetHost(t *testing.T, prepare func(*fleetHost, debian.Root)) *fleetHost {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	h := &fleetHost{testHost: &testHost{Host: &debian.Host{T: t, Context: ctx, Timeout: guestTimeout}}}
	h.startFleet()
	dir := t.TempDir()
	root := debian.Root(filepath.Join(dir, "root"))
	must.OK(t, root.Unpack(ctx, h.network.Tools.Module, "debian-disks.tar"))
	for name, text := range map[string]string{
		"/etc/hostname":                       "web7\n",
		"/etc/hosts":                          string(must.Get(h.network.Bao.Host.ReadFile("/etc/hosts"))(t)),
		"/etc/systemd/network/10-lan.network": networkdConfig,
		"/etc/nginx/conf.d/site.conf":         websiteNginxConfig,
	} {
		must.OK(t, root.WriteFile(name, text))
	}
	must.OK(t, os.RemoveAll(filepath.Join(string(root), "var/log/journal"))) // journalctl cannot read a journal on the overlay
	must.OK(t, root.InstallPackage(ctx, h.network.Tools, "omen-agent"))
	must.OK(t, root.Chroot(ctx, "systemctl", "enable", "systemd-networkd.service"))
	if prepare != nil {
		prepare(h, root)
	}

	h.vm = must.Get(newVirtualMachine(ctx, dir, string(root), tpmsim.DeviceState(t, 0), userNetOptions+",hostfwd=tcp:"+websiteAddress+"-"+testnet.AuthIP+":443"))(t)
	h.Machine = h.vm
	must.OK(t, copyFile(filepath.Join(string(root), "initrd.img"), h.vm.path("initrd")))
	must.OK(t, os.WriteFile(h.vm.path("data"), make([]byte, 32<<20), 0o600))
	h.vm.extraArgs = []string{
		"-initrd", h.vm.path("initrd"), "-drive", "if=virtio,format=raw,file=" + h.vm.path("data"),
		"-cpu", "qemu64,+rdrand,-cx16", // QEMU emulates this processor faster
	}
	must.OK(t, os.RemoveAll(string(root)))
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(h.Output("journalctl", "--no-pager", "-b", "-n", "150", "-o", "short-monotonic", "-u", "omen*", "-u", "nginx", "-u", "systemd-cryptsetup*"))
		}
		must.OK(t, h.vm.powerOff())
	})
	return h
}

func (h *fleetHost) startFleet() {
	t := h.T
	t.Helper()
	h.network = must.Get(testnet.New())(t)
	t.Cleanup(func() { must.OK(t, h.network.Close()) })
	server := must.Get(h.network.AddHost(h.Context, testnet.Spire, testnet.SpireIP))(t)
	must.OK(t, h.network.StartFreshOpenBao(h.Context, server))
	h.operator = must.Get(h.network.NewOperator(h.Context))(t)
	must.OK(t, h.operator.WriteFile(testnet.VendorFile, string(tpmsim.TestCA(t).PEM())))
	h.omen("init --yes --virtual-roots " + testnet.VendorFile)
	h.joinCommand = h.omen("join-command nginx")
	h.roots = x509.NewCertPool()
	h.roots.AppendCertsFromPEM([]byte(h.omen("ca --pem")))
}

// omen runs a command of the operator, which must succeed, and returns its standard output.
func (h *fleetHost) omen(args string) string {
	h.T.Helper()
	result := must.Get(h.operator.Run(h.Context, "omen "+args))(h.T)
	if result.Code != 0 {
		h.T.Fatal(result.ExitCodeError(h.network.Bao.Host, 0))
	}
	return strings.TrimSpace(result.Stdout)
}

func (h *fleetHost) shell(script string) string {
	h.T.Helper()
	return h.MustRun("sh", "-ec", script)
}

// enrolTPM lists the host with its TPM ID, so that it needs no approval.
func (h *fleetHost) enrolTPM() {
	h.T.Helper()
	id := strings.TrimSpace(h.shell("omen-agent identity | grep -oE 'sha256-[0-9a-f]{64}'"))
	must.OK(h.T, h.operator.WriteFile("fleet.toml", fmt.Sprintf("server = %q\n[host.web7]\ntpm = %q\nnginx = [%q]\n", testnet.BaoAddress, id, websiteName)))
	h.omen("apply --yes")
}

func (h *fleetHost) join() {
	h.T.Helper()
	h.shell("systemctl is-system-running --wait || true") // nginx fails without its certificate
	h.enrolTPM()
	h.shell(h.joinCommand)
	h.wantHealthy()
}

// served waits until nginx presents a valid certificate, and returns it.
func (h *fleetHost) served() *x509.Certificate {
	h.T.Helper()
	return h.waitForWebsite(h.roots, websiteName, time.Now().Add(time.Hour))
}

// wantHealthy waits until nginx has a certificate and omen-agent runs. "omen status" must then find nothing.
func (h *fleetHost) wantHealthy() {
	h.T.Helper()
	h.served()
	h.shell("until systemctl --quiet is-active " + debian.AgentService + "; do sleep 2; done; omen-agent report")
	if status := must.Get(h.operator.Run(h.Context, "omen status"))(h.T); status.Code != 0 {
		h.T.Error(status.ExitCodeError(h.network.Bao.Host, 0))
	}
}

func (h *fleetHost) wantRenewal() {
	h.T.Helper()
	before := h.served()
	h.shell("omen-agent renew")
	if h.served().Equal(before) {
		h.T.Error("nginx still presents the previous certificate")
	}
	h.wantHealthy()
}

// wantUnlockedWithoutOpenBao reboots the host while OpenBao is down. The TPM must unlock both the disk and
// the key of the given certificate.
func (h *fleetHost) wantUnlockedWithoutOpenBao(kernelArgs string, certificate *x509.Certificate) {
	h.T.Helper()
	h.shutDown()
	must.OK(h.T, h.network.Bao.Stop())
	h.boot(kernelArgs)
	h.wantBooted()
	h.CheckUnitStates(map[string]string{"systemd-cryptsetup@data.service": "active success", debian.UnsealService: "active success"})
	h.shell("realpath /etc/nginx/omen/nginx.pem | grep ^/run/")
	if !h.served().Equal(certificate) {
		h.T.Error("a different certificate is served")
	}
	must.OK(h.T, h.network.Bao.Start(h.Context))
}
