// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"context"
	"runtime"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/tpmsim"
)

// TestRecoveryPages runs the pages that restore OpenBao, replace CAs and repair hosts.
func TestRecoveryPages(t *testing.T) {
	startOperatedFleet(t).runPages(t, []operatorPage{
		{"backup", (*operatedFleet).checkBackupPage},
		{"rotate-ca", (*operatedFleet).checkRotateCAPage},
		{"manage-hosts", (*operatedFleet).checkManageHostsPage},
	})
}

// wantIssuedByCurrentRoot checks that a host serves a certificate for name from the fleet's root.
func (f *operatedFleet) wantIssuedByCurrentRoot(t *testing.T, host, name string) {
	t.Helper()
	wantServed(t, f.bao.mustRun("omen ca --pem"), host, name)
}

// outliveOldCertificates has the same effect on a CA rotation as waiting for a day. All hosts renew,
// and the certificates of the old CA are no longer valid.
func (f *operatedFleet) outliveOldCertificates() {
	before := f.bao.mustRun("bao list pki_int/certs | grep :")
	f.renewAll()
	for serial := range strings.FieldsSeq(before) {
		// The list also has the CAs' own certificates.
		f.bao.mustRun("bao read -field=certificate pki_int/cert/" + serial + " | openssl x509 -noout -text | grep -q CA:TRUE || " +
			"bao write pki_int/revoke serial_number=" + serial)
	}
}

func (f *operatedFleet) checkBackupPage(t *testing.T) {
	f.bao.mustRun("bao operator raft snapshot save openbao.snap")
	f.runHowTo(t, "docs/reference/restore.md", map[string]func(*pageRun){
		"secretStored": func(*pageRun) {
			f.bao.mustRun("bao secrets enable -path=kv kv-v2")
			f.bao.waitForSuccess("bao kv put kv/shared/app password=newer")
		},
		"changesAfterSnapshot": func(*pageRun) {
			f.bao.mustRun("grep -q newer newer/kv/shared/app.json")
			f.web3.mustRun("omen-agent renew")
			f.bao.mustRun("omen quarantine --yes web4")
		},
		"restoreBeforeRotation": func(*pageRun) {
			for range 2 {
				f.bao.runAndMatch("10", "omen ca replace --yes")
				f.renewAll()
			}
			f.outliveOldCertificates()
			f.bao.mustRun("omen ca replace --yes")
			f.renewAll()
			rotated := f.bao.mustRun("omen ca --pem")
			f.bao.mustRun("bao operator raft snapshot restore openbao.snap")
			f.bao.runUntil("omen ca --pem", func(output string, ok bool) bool { return ok && strings.TrimSpace(output) != rotated })
			f.web3.mustRun("omen-agent report")
			f.web4.mustRun("omen-agent report")
		},
	}, "Before a restore, save newer secrets", "Go back to a snapshot", "Bring the hosts up to date", "If the snapshot is older than a CA rotation")
	f.renewAll()
	f.wantIssuedByCurrentRoot(t, "web3", "web3.example.test")
}

func (f *operatedFleet) checkRotateCAPage(t *testing.T) {
	events := map[string]func(*pageRun){"dayPasses": func(*pageRun) { f.outliveOldCertificates() }}
	for _, path := range []string{"docs/cas.md#rotate-the-ca", "docs/cas.md#replace-a-compromised-root"} {
		oldRoot := f.bao.mustRun("omen ca --pem")
		f.runHowTo(t, path, events)
		if strings.Contains(f.bao.mustRun("omen ca --pem"), oldRoot) {
			t.Errorf("the fleet still has the old root after %s", path)
		}
		f.wantIssuedByCurrentRoot(t, "web3", "web3.example.test")
		f.wantIssuedByCurrentRoot(t, "web4", "www.example.test")
	}
}

// rebootWithTPM reboots a host with a copy of the numbered software TPM, in its factory state.
func (h *debianHost) rebootWithTPM(number int) {
	h.t.Helper()
	must.OK(h.t, h.PowerOff())
	h.replaceTPM(tpmsim.DeviceState(h.t, number))

	// Services wait for omen-agent's first renewal, which can take longer than Boot allows. So
	// configure the network while the host is still booting.
	must.OK(h.t, h.StartBoot())
	wait.ForSuccess(h.t, time.Minute, func(context.Context) error { return h.FindLeader() })
	h.runUntil("ip link set lo up && ip link set host0 up && ip address replace "+hostAddress(h.name)+"/24 dev host0",
		func(_ string, ok bool) bool { return ok })
	h.runUntil("systemctl is-system-running", func(output string, _ bool) bool { return output == "running\n" || output == "degraded\n" })
}

func (f *operatedFleet) checkManageHostsPage(t *testing.T) {
	runtime.LockOSThread() // the rebooted containers are killed when this thread exits
	// The replacement of the compromised root has moved the fleet to another mount.
	f.run(t, page{path: "docs/certificates.md#change-the-names", values: map[string]string{"pki_int": "pki_new_int"}})
	f.runHowTo(t, "docs/hosts.md#revoke-repair-or-remove-a-host", map[string]func(*pageRun){
		"newMotherboard": func(*pageRun) { f.web3.rebootWithTPM(hostNumbers["web7"]) },
		"reinstall": func(*pageRun) {
			// The previous section has finished, so nginx must run again.
			f.wantIssuedByCurrentRoot(t, "web3", "web3.example.test")
			f.web3.mustRun("apt-get -qq purge omen-agent && systemctl stop nginx && " +
				"rm -r /var/lib/omen-agent /etc/nginx/omen /etc/omen-agent/joined && sed -i '3,$d' " + agentConfig)
		},
		"revertSnapshot": func(*pageRun) {
			// OpenBao sees a later boot of the TPM, and then its first boot again.
			must.OK(t, f.web4.tpm.Reboot())
			f.web4.mustRun("omen-agent login")
			f.web4.rebootWithTPM(hostNumbers["web4"])
			f.web4.waitForMessage("omen-agent login", "clone")
		},
	}, "Revoke a compromised or stolen host", "Replace the motherboard or TPM", "Reinstall the operating system",
		"Revert a VM snapshot or clear a TPM", "Rename a host", "Remove a host", "Unban a TPM")
	f.wantIssuedByCurrentRoot(t, "web3", "web5.example.test")
	if output := f.bao.mustRun("omen hosts && omen unban"); strings.Contains(output, "web4") {
		t.Errorf("web4 is still enrolled or banned:\n%s", output)
	}
}
