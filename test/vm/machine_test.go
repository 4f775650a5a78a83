// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package vm_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestMain(m *testing.M) { testnet.Main(m.Run) }

// The computer's network: QEMU passes on what goes to the world's other addresses, and
// what comes to port to Keylime's agent, and to shop to a container. Both are of the
// loopback: what comes from elsewhere keeps its sender, which would be the computer's own
// address.
const (
	keylimeAgentAddress = "127.0.0.1:9002"
	shopAddress         = "127.0.0.1:8443"
	userNetOptions      = "net=10.10.2.64/28,host=10.10.2.65,dns=10.10.2.66,hostfwd=tcp:" + keylimeAgentAddress + "-" + testnet.AuthIP + ":9002,hostfwd=tcp:" + shopAddress + "-" + testnet.AuthIP + ":8443"
	networkdConfig      = `[Match]
Type=ether
[Network]
Address=` + testnet.AuthIP + `/28
Gateway=10.10.2.65
`
)

// normalInit is process 1. lateTPMInit, in its place, takes the TPM's driver away before there
// is a systemd, as if the driver came later, and becomes it; driver gives it back.
const (
	normalInit    = "init=/lib/systemd/systemd"
	lateTPMInit   = "init=/usr/local/sbin/late-tpm initcall_blacklist=init_ima" // IMA would hold the TPM's name
	lateTPMScript = `#!/bin/sh
mount -t sysfs sysfs /sys && echo MSFT0101:00 >/sys/bus/acpi/drivers/tpm_crb/unbind && umount /sys
exec /lib/systemd/systemd
`
	// shortTimeoutDropIn is a drop-in for the TPM's unit, so that a boot waits seconds for it, and
	// not a minute and a half.
	shortTimeoutDropIn = "/usr/local/share/impatient.conf"
	bindDriverCommand  = `echo MSFT0101:00 >/sys/bus/acpi/drivers/tpm_crb/bind`
)

// A testHost is the host auth of the story, on a computer.
type testHost struct {
	*debian.Host
	vm *virtualMachine
}

// newTestHost tells the story until Keylime runs on spire, and installs the machine. It is
// known by its TPM, and not by what it boots, which nobody knows yet. Its system is that of an
// archive of test/setup/debian-root.sh.
func newTestHost(ctx context.Context, t *testing.T, archive string) *testHost {
	t.Helper()
	h := &testHost{}
	h.Host = debian.NewHost(ctx, t, keylimeAgentAddress, 4*time.Minute, func() error {
		if h.vm == nil {
			return nil
		}
		return h.vm.powerOff()
	})
	h.enrol()
	h.provision(archive)
	return h
}

// enrol takes the host's PCR digest off the record, and has each login's event log judged.
func (h *testHost) enrol() {
	h.T.Helper()
	id, err := h.Story.Auth.Identify(h.Context)
	must.OK(h.T, err)
	h.baoWrite("auth/tpm/host/auth", map[string]any{"tpm_ids": []string{id.TPMID}, "roles": []string{testnet.AgentRole}, "pcr_digests": []string{}})
	h.baoWrite("auth/tpm/role/"+testnet.AgentRole, map[string]any{"secure_boot": "monitor"})
}

func (h *testHost) baoWrite(path string, data map[string]any) {
	h.T.Helper()
	_, err := h.Story.World.Bao.Write(h.Context, path, data)
	must.OK(h.T, err)
}

// provision makes a computer with everything that packages bring, and what an operator
// writes. Its TPM is that of the host.
func (h *testHost) provision(archive string) {
	h.T.Helper()
	tools, auth := h.Story.World.Tools, h.Story.Auth
	dir := h.T.TempDir()
	root := debian.Root(filepath.Join(dir, "root"))
	must.OK(h.T, root.Unpack(h.Context, tools.Module, archive))
	fakeAgent, err := tools.Program("fake-keylime-agent")
	must.OK(h.T, err)
	program, err := os.ReadFile(fakeAgent)
	must.OK(h.T, err)
	for name, text := range map[string]string{
		testnet.AgentConfig:                   h.agentConfig(),
		"/etc/hostname":                       auth.Name + "\n",
		"/etc/systemd/network/10-lan.network": networkdConfig,
		"/etc/systemd/timesyncd.conf":         timesyncdConfig,
		"/usr/bin/keylime_agent":              string(program),
		"/usr/local/sbin/late-tpm":            lateTPMScript,
		shortTimeoutDropIn:                    "[Unit]\nJobRunningTimeoutSec=5s\n",
	} {
		must.OK(h.T, root.Write(name, text))
	}
	must.OK(h.T, root.Chroot(h.Context, "chmod", "0755", "/usr/bin/keylime_agent", "/usr/local/sbin/late-tpm"))
	must.OK(h.T, root.Chroot(h.Context, "systemctl", "enable", "systemd-networkd.service"))
	must.OK(h.T, root.Chroot(h.Context, "rm", "-f", "/etc/systemd/system/sysinit.target.wants/systemd-timesyncd.service")) // tests set the clock
	must.OK(h.T, root.Lay(h.Context, tools, auth))
	must.OK(h.T, auth.TPM.Stop())
	h.vm, err = newVirtualMachine(h.Context, dir, string(root), auth.TPM.State(), userNetOptions)
	must.OK(h.T, err)
	h.Machine = h.vm
	must.OK(h.T, os.RemoveAll(string(root)))
}

// agentConfig is agent.toml: with the kernel's TPM and the firmware's event log, where
// they are by default.
func (h *testHost) agentConfig() string {
	certs := testnet.AuthCertificates()
	certs[0].Service = nil // systemd knows
	text := h.Story.Auth.AgentTOML(certs)
	for _, line := range []string{fmt.Sprintf("device    = %q\n", h.Story.Auth.TPM.Device()), "event_log = \"none\"\n"} {
		if !strings.Contains(text, line) {
			h.T.Fatalf("agent.toml has no %s", line)
		}
		text = strings.Replace(text, line, "", 1)
	}
	return text
}

// boot switches on.
func (h *testHost) boot(initArgs string) {
	h.T.Helper()
	start := time.Now()
	must.OK(h.T, h.vm.boot(h.Context, initArgs))
	h.T.Logf("answers after %.0f s (emulated: %v)", time.Since(start).Seconds(), h.vm.emulated)
}

// bootAndWait switches on and waits until the boot is done.
func (h *testHost) bootAndWait() {
	h.T.Helper()
	h.boot(normalInit)
	h.wantBooted()
}

// wantBooted waits until all jobs of the boot are done, and wants them all to be done
// well: none waited for a device in vain, none was left out because jobs wait for each
// other.
func (h *testHost) wantBooted() {
	h.T.Helper()
	if state := h.Inside("systemctl", "is-system-running", "--wait"); state != "running" {
		h.T.Errorf("the system is %s:\n%s", state, h.Inside("systemctl", "--no-pager", "--failed"))
	}
	output := h.Inside("journalctl", "--no-pager", "-b", "-o", "cat", "_PID=1")
	for _, symptom := range []string{"ordering cycle", "Timed out waiting for device"} {
		if strings.Contains(output, symptom) {
			h.T.Errorf("systemd says %q:\n%s", symptom, output)
		}
	}
}

// shutDown shuts the machine down as for a reboot.
func (h *testHost) shutDown() {
	h.T.Helper()
	h.Inside("systemctl", "reboot")
	must.OK(h.T, h.vm.waitForExit())
}

// setClock sets the machine's clock; that of the rest of the world, and the one that
// goes on while the machine sleeps, stay.
func (h *testHost) setClock(t time.Time) {
	h.T.Helper()
	h.Inside("date", "--utc", "--set", "@"+strconv.FormatInt(t.Unix(), 10))
}
