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
func testDamageDuringRenewalHint(tester *hintTester) {
	tester.testHost = tester.env.addHost(tester.ctx, tester.t, "verifier", testnet.Verifier)
	tester.mustShell(cmdRenew)
	tester.onFirstBaoConnection(func() error {
		return tester.WriteFile(currentGenerationLink+"/verifier-client.crt", []byte("damaged\n"), 0o644)
	})
	takeoverProblem := tester.expectProblem(cmdRenew+" --certificate verifier", "cannot be reused from the previous generation")
	damage := tester.expectDoctorProblem("certificate-files", "verifier-client.crt: changed")
	takeoverProblem.runHint(cmdRenew)
	damage.checkResolved()
	takeoverProblem.checkResolved()
	tester.checkServesInstalled(tester.ctx, tester.t)
}

// onFirstBaoConnection routes the host's connections to OpenBao through a TCP relay. The relay
// calls callback before it forwards the first connection.
func (h *hintTester) onFirstBaoConnection(callback func() error) {
	h.t.Helper()
	relay := must.Get(net.Listen("tcp", testnet.SpireIP+":0"))(h.t)
	once := sync.OnceValue(callback)
	proxy.Relay(h.t, relay, func(context.Context) (string, error) {
		if err := once(); err != nil {
			h.t.Error(err)
		}
		return testnet.SpireIP + ":8200", nil
	})
	_, port, _ := net.SplitHostPort(relay.Addr().String())
	address := strings.Replace(testnet.BaoAddress, "8200", port, 1)
	h.mustShell("bao write auth/tpm/config 'audiences=" + testnet.BaoAddress + "||auth/tpm," + address + "||auth/tpm'")
	h.changeConfig(h.t, testnet.BaoAddress, address)
}

// testLibraryWithoutTPMHint covers a Go program that uses package install without access to the
// TPM. It inspects the host's files after a reboot, when the keys are still sealed.
func testLibraryWithoutTPMHint(tester *hintTester) {
	installer := &install.Installer{Root: tester.RootDir(), Set: install.Set{Name: "web", Folder: "/etc/web/omen"}}
	items := []install.Item{{Name: "web", Profile: install.General}}
	tester.mustShell(cmdRenew + " && rm -r /run/omen-agent/web")
	damaged := must.Get(installer.DamagedCertificates(tester.ctx, items))(tester.t)
	if len(damaged) != 1 {
		tester.t.Fatalf("damaged certificates = %v, want exactly one", damaged)
	}
	p := &reportedProblem{hintTester: tester, command: "Spoiled", message: damaged[0].Err.Error(), text: " " + errhint.Of(damaged[0].Err)}
	p.runHint(cmdUnseal, "web")
	damaged = must.Get(installer.DamagedCertificates(tester.ctx, items))(tester.t)
	if len(damaged) > 0 {
		tester.t.Errorf("certificates are still damaged: %v", damaged)
	}
	tester.mustShell("openssl pkey -noout -in /etc/web/omen/web.key")
}

// testUnmanagedDirectoryHint creates a directory at the path where omen-agent stages new files.
// omen-agent removes files there, but never directories.
func testUnmanagedDirectoryHint(tester *hintTester) {
	tester.mustShell(cmdRenew + " && mkdir -p /etc/web/omen/.omen-next/theirs")
	tester.expectProblem(cmdRenew, "was not created by omen-agent").repair("rm -r /etc/web/omen/.omen-next").checkResolved()
}
