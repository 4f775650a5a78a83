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

// Other programs use or change the files that omen-agent has installed.
func TestHintsFixInterferenceByOtherPrograms(t *testing.T) {
	runHintCases(t, []hintCase{
		{"damage during a renewal", testDamageDuringRenewalHint},
		{"program without a TPM", testLibraryWithoutTPMHint},
		{"folder in the way", testUnmanagedDirectoryHint},
	})
}

// One certificate is damaged while another of its set is issued. The agent has found it sound before.
func testDamageDuringRenewalHint(r *hintTester) {
	r.testHost = r.env.addHost(r.ctx, r.t, "verifier", testnet.Verifier)
	r.mustShell(cmdRenew)
	r.onFirstBaoConnection(func() error {
		return r.WriteFile(currentGenerationLink+"/verifier-client.crt", []byte("damaged\n"), 0o644)
	})
	rejected := r.expectProblem(cmdRenew+" --certificate verifier", "cannot be taken over")
	damage := r.expectDoctorProblem("certificate-files", "verifier-client.crt: changed")
	rejected.runHint(cmdRenew)
	damage.checkResolved()
	rejected.checkResolved()
	r.checkServesInstalled(r.ctx, r.t)
}

// onFirstBaoConnection leads the host to OpenBao by a relay, which holds the first connection until act has returned.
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

// A Go program that cannot unseal keys looks at the host's files after a boot.
func testLibraryWithoutTPMHint(r *hintTester) {
	installer := &install.Installer{Root: r.Root(), Set: install.Set{Name: "web", Folder: "/etc/web/omen"}}
	items := []install.Item{{Name: "web", Profile: install.General}}
	r.mustShell(cmdRenew + " && rm -r /run/omen-agent/web")
	damaged := must.Get(installer.Spoiled(r.ctx, items))(r.t)
	if len(damaged) != 1 {
		r.t.Fatalf("spoiled: %v", damaged)
	}
	p := &problem{hintTester: r, command: "Spoiled", message: damaged[0].Err.Error(), text: " " + errhint.Of(damaged[0].Err)}
	p.runHint(cmdUnseal, "web")
	if damaged = must.Get(installer.Spoiled(r.ctx, items))(r.t); len(damaged) > 0 {
		r.t.Errorf("still spoiled: %v", damaged)
	}
	r.mustShell("openssl pkey -noout -in /etc/web/omen/web.key")
}

// The agent removes files where it stages its own, but no folders.
func testUnmanagedDirectoryHint(r *hintTester) {
	r.mustShell(cmdRenew + " && mkdir -p /etc/web/omen/.omen-next/theirs")
	r.expectProblem(cmdRenew, "was not made by omen-agent").runHint("rm -r").checkResolved()
}
