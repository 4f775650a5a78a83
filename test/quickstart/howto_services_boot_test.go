// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest/eventlog"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// eventLogPath is where a measuredHost keeps its firmware's event log.
const eventLogPath = "/var/lib/firmware-event-log"

// A measuredHost is a host whose TPM holds the boot of a real machine with Secure Boot.
type measuredHost struct {
	*debianHost
	log []byte // the event log of the next boot
}

// TestBootGuides follows the guides to boot policies and to firmware updates.
func TestBootGuides(t *testing.T) {
	f := startHosts(t)
	web3 := newMeasuredHost(t, f, f.web3)
	web4 := newMeasuredHost(t, f, f.web4)
	f.run(t, page{path: existingOpenBaoGuide})
	// The sample in the guide's last step is from hosts without an event log.
	sections := []string{"1. Point nginx at the certificate", "2. List your hosts", "3. Apply the file"}
	f.run(t, page{path: "docs/getting-started.md#get-certificates-for-nginx", sections: sections})

	followBootPolicyGuide(t, f, web3)
	// The next guide assumes pinned hosts and no shared baseline.
	f.bao.mustRun(`bao write auth/tpm/role/omen baselines="" boot_components=off`)
	f.bao.mustRun(`sed -i 's/^boot = .*/boot = "enforce"/' fleet.toml && omen apply --yes`)
	followFirmwareGuide(t, f, web3, web4)
}

// followBootPolicyGuide checks that both a pinned state and an enforced baseline refuse an unknown
// kernel.
func followBootPolicyGuide(t *testing.T, f *pageFleet, web3 *measuredHost) {
	f.run(t, page{path: "docs/boot-policy.md#refuse-hosts-whose-boot-was-tampered-with", events: map[string]func(*pageRun){
		"new-option": func(*pageRun) {
			web3.editCommandLine("console=ttyS0,38400n8", "console=ttyS0,57600n8")
			web3.reboot()
			web3.wantRefused()
		},
		"changed-boot": func(*pageRun) {
			web3.updateKernel()
			web3.reboot()
			web3.wantRefused()
		},
	}})

	// The guide ends without pinned states, and its baseline has only the new kernel of web3.
	web3.mustRun("omen-agent report")
	f.web4.runAndMatch("3", "omen-agent report", "boot-policy")
}

// followFirmwareGuide checks that an announced update needs no new certificate, and that the hosts
// are still pinned at the end.
func followFirmwareGuide(t *testing.T, f *pageFleet, web3, web4 *measuredHost) {
	f.run(t, page{path: "docs/boot-policy.md#update-the-kernel-firmware-or-secure-boot-databases", events: map[string]func(*pageRun){
		"kernel-update": func(*pageRun) {
			web3.updateKernel()
			web3.reboot()
			web3.waitForNginx()
		},
		"dbx-update-web3": func(*pageRun) {
			web3.updateDBX()
			web3.reboot()
			web3.runAndMatch("0", "systemctl is-failed nginx.service", "^failed$")
		},
		"dbx-update-web4": func(*pageRun) {
			before := f.servedCertificate(t, "web4", "443", "web4.example.test")
			web4.updateDBX()
			web4.reboot()
			web4.waitForNginx()
			if !f.servedCertificate(t, "web4", "443", "web4.example.test").Equal(before) {
				t.Error("web4 did not keep its certificate over the announced update")
			}
		},
		"fleet-update": func(*pageRun) {
			web4.updateKernel()
			web4.reboot()
			web4.wantRefused()
		},
	}})

	web4.mustRun("omen-agent report")
	web4.updateKernel()
	web4.reboot()
	web4.wantRefused()

	// Without a boot policy, a host replaces the keys that it cannot unseal.
	f.bao.mustRun(`sed -i '/^\[host.web3\]/a boot = "monitor"' fleet.toml && omen apply --yes`)
	web3.updateDBX()
	web3.reboot()
	web3.waitForNginx()
	f.servedCertificate(t, "web3", "443", "web3.example.test")
}

// newMeasuredHost replays a recorded boot into the TPM of h, which omen-agent must not use yet.
func newMeasuredHost(t *testing.T, f *pageFleet, h *debianHost) *measuredHost {
	t.Helper()
	log := must.Get(os.ReadFile(filepath.Join(f.tools.Module, "attest/eventlog/testdata/logs/rhel8-uefi.bin")))(t)
	m := &measuredHost{debianHost: h, log: log}
	m.measureBoot()
	m.mustRun(`echo 'event_log = "` + eventLogPath + `"' >>/etc/omen-agent/agent.toml`)
	m.WriteFile("/etc/systemd/system/network.service", fmt.Sprintf(networkUnit, hostAddress(h.name)))
	m.mustRun("systemctl enable network.service")
	return m
}

// measureBoot resets the TPM, and extends its PCRs as the firmware would.
func (h *measuredHost) measureBoot() {
	h.t.Helper()
	_, err := tpm2.Shutdown{ShutdownType: tpm2.TPMSUClear}.Execute(h.tpm)
	must.OK(h.t, err)
	must.OK(h.t, h.tpm.Replay(h.log))
	h.WriteFile(eventLogPath, string(h.log))
}

// reboot waits longer than debianHost.boot, because omen-agent delays the services for 90 seconds
// if it has no key for them.
func (h *measuredHost) reboot() {
	h.t.Helper()
	must.OK(h.t, h.PowerOff())
	h.measureBoot()
	must.OK(h.t, h.StartBoot())
	wait.ForSuccess(h.t, time.Minute, func(context.Context) error { return h.FindLeader() })
	h.runUntil("systemctl is-system-running --wait", func(output string, _ bool) bool {
		return slices.Contains([]string{"running", "degraded"}, strings.TrimSpace(output))
	})
}

// lastEvent returns the last event in pcr whose data contains marker. The event's fields point into
// h.log.
func (h *measuredHost) lastEvent(pcr int, marker string) (last eventlog.Event) {
	h.t.Helper()
	for event := range must.Get(eventlog.Parse(h.log, "sha256"))(h.t).Events() {
		if event.PCR == pcr && bytes.Contains(event.Data, []byte(marker)) {
			last = event
		}
	}
	if last.Digest == nil {
		h.t.Fatalf("PCR %d has no event with %q", pcr, marker)
	}
	return last
}

// updateKernel changes the kernel's digest in the next boot.
func (h *measuredHost) updateKernel() {
	h.t.Helper()
	kernel := h.lastEvent(4, "") // the kernel is the last image that the boot loads
	digest := sha256.Sum256(append([]byte(h.name), kernel.Digest...))
	copy(kernel.Digest, digest[:])
}

// editCommandLine replaces a kernel option in the next boot with an option of the same length.
func (h *measuredHost) editCommandLine(from, to string) {
	h.t.Helper()
	for _, label := range []string{"grub_cmd linux", "grub_kernel_cmdline"} {
		event := h.lastEvent(8, label)
		copy(event.Data, bytes.ReplaceAll(event.Data, []byte(from), []byte(to)))
		_, hashed, _ := bytes.Cut(event.Data, []byte(" "))
		digest := sha256.Sum256(bytes.TrimSuffix(hashed, []byte{0}))
		copy(event.Digest, digest[:])
	}
}

// updateDBX changes the last entry of the forbidden signature database in the next boot.
func (h *measuredHost) updateDBX() {
	h.t.Helper()
	dbx := h.lastEvent(7, "d\x00b\x00x\x00")
	dbx.Data[len(dbx.Data)-1]++
	digest := sha256.Sum256(dbx.Data)
	copy(dbx.Digest, digest[:])
}

func (h *measuredHost) waitForNginx() {
	h.t.Helper()
	h.runUntil("systemctl is-active nginx.service", func(_ string, ok bool) bool { return ok })
}

func (h *measuredHost) wantRefused() {
	h.t.Helper()
	h.runAndMatch("3", "omen-agent report", "boot-policy")
}
