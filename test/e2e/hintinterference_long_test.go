// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"context"
	"net"
	"strings"
	"sync"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/proxy"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/util/errhint"
)

// TestInterferenceHintsFixProblems follows the hints that appear when other programs use or
// change the files that omen-agent installed.
func TestInterferenceHintsFixProblems(t *testing.T) {
	runHintCases(t, []hintCase{
		{"damage during a renewal", testDamageDuringRenewalHint},
		{"program without a TPM", testLibraryWithoutTPMHint},
		{"unmanaged directory", testUnmanagedDirectoryHint},
	})
}

// testDamageDuringRenewalHint damages one certificate while another certificate in the same
// certificate set is being issued. At that point, omen-agent has already validated the installed
// files.
func testDamageDuringRenewalHint(r *hintTester) {
	r.testHost = r.env.addHost(r.ctx, r.t, "verifier", testnet.Verifier)
	r.mustShell(cmdRenew)
	r.onFirstBaoConnection(func() error {
		return r.WriteFile(currentGenerationLink+"/verifier-client.crt", []byte("damaged\n"), 0o644)
	})
	takeoverProblem := r.expectProblem(cmdRenew+" --certificate verifier", "cannot be taken over")
	damage := r.expectDoctorProblem("certificate-files", "verifier-client.crt: changed")
	takeoverProblem.runHint(cmdRenew)
	damage.checkResolved()
	takeoverProblem.checkResolved()
	r.checkServesInstalled(r.ctx, r.t)
}

// onFirstBaoConnection routes the host's connections to OpenBao through a TCP relay. The relay
// calls callback before it forwards the first connection.
func (r *hintTester) onFirstBaoConnection(callback func() error) {
	r.t.Helper()
	relay := must.Get(net.Listen("tcp", testnet.SpireIP+":0"))(r.t)
	once := sync.OnceValue(callback)
	proxy.Relay(r.t, relay, func(context.Context) (string, error) {
		if err := once(); err != nil {
			r.t.Error(err)
		}
		return testnet.SpireIP + ":8200", nil
	})
	_, port, _ := net.SplitHostPort(relay.Addr().String())
	address := strings.Replace(testnet.BaoAddress, "8200", port, 1)
	r.mustShell("bao write auth/tpm/config 'audiences=" + testnet.BaoAddress + "||auth/tpm," + address + "||auth/tpm'")
	r.changeConfig(r.t, testnet.BaoAddress, address)
}

// testLibraryWithoutTPMHint covers a Go program that uses package install without access to the
// TPM. It inspects the host's files after a reboot, when the keys are still sealed.
func testLibraryWithoutTPMHint(r *hintTester) {
	installer := &install.Installer{Root: r.RootDir(), Set: install.Set{Name: "web", Folder: "/etc/web/omen"}}
	items := []install.Item{{Name: "web", Profile: install.General}}
	r.mustShell(cmdRenew + " && rm -r /run/omen-agent/web")
	damaged := must.Get(installer.DamagedCertificates(r.ctx, items))(r.t)
	if len(damaged) != 1 {
		r.t.Fatalf("damaged certificates = %v, want exactly one", damaged)
	}
	p := &reportedProblem{hintTester: r, command: "Spoiled", message: damaged[0].Err.Error(), text: " " + errhint.Of(damaged[0].Err)}
	p.runHint(cmdUnseal, "web")
	damaged = must.Get(installer.DamagedCertificates(r.ctx, items))(r.t)
	if len(damaged) > 0 {
		r.t.Errorf("certificates are still damaged: %v", damaged)
	}
	r.mustShell("openssl pkey -noout -in /etc/web/omen/web.key")
}

// testUnmanagedDirectoryHint creates a directory at the path where omen-agent stages new files.
// omen-agent removes files there, but never directories.
func testUnmanagedDirectoryHint(r *hintTester) {
	r.mustShell(cmdRenew + " && mkdir -p /etc/web/omen/.omen-next/theirs")
	r.expectProblem(cmdRenew, "was not made by omen-agent").runHint("rm -r").checkResolved()
}
