// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// testLeakedSessionHints covers a TPM in which another program has leaked so many sessions that
// omen-agent cannot start one.
func testLeakedSessionHints(tester *hintTester) {
	start := tpm2.StartAuthSession{
		TPMKey: tpm2.TPMRHNull, Bind: tpm2.TPMRHNull, NonceCaller: tpm2.TPM2BNonce{Buffer: make([]byte, 16)},
		SessionType: tpm2.TPMSEPolicy, Symmetric: tpm2.TPMTSymDef{Algorithm: tpm2.TPMAlgNull}, AuthHash: tpm2.TPMAlgSHA256,
	}
	for command, message := range map[string]string{"omen-agent doctor --check tpm-handles": " 0 sessions", cmdRenew: "another program is using the TPM"} {
		for range 3 {
			must.Get(start.Execute(tester.TPM))(tester.t)
		}
		tester.expectProblem(command, message).repair("tpm2_flushcontext -l " + tester.tctiFlag()).checkResolved()
	}
}

func testPersistentKeyHint(tester *hintTester) {
	const first, message = tpm2.TPMHandle(0x81000100), " 0 persistent keys"
	next := first
	for ; next < first+256; next++ {
		if _, err := tester.TPM.Persist(tpm2.TPMRHOwner, next, tpm2.ECCSRKTemplate); err != nil {
			break
		}
	}
	noFreeHandles := tester.expectDoctorProblem("tpm-handles", message)
	for handle := first; handle < next; handle++ {
		noFreeHandles.repair(fmt.Sprintf("tpm2_evictcontrol -c %#x %s", handle, tester.tctiFlag()))
	}
	noFreeHandles.checkResolved()
}

// testPCRBankHint covers a TPM that has only a SHA-1 PCR bank. tpm2_pcrallocate works on the
// simulator because its platform hierarchy has no password, which firmware would normally set.
func testPCRBankHint(tester *hintTester) {
	must.OK(tester.t, tester.TPM.Allocate(tpm2.TPMAlgSHA1))
	p := tester.expectDoctorProblem("tpm-pcr-banks", "the sha256 bank must be active")
	p.repair("tpm2_pcrallocate sha256:all+sha1:none " + tester.tctiFlag())
	must.OK(tester.t, tester.TPM.Reboot())
	p.checkResolved()
}

// testConcurrentRollbackHint rolls back from a second process while a renewal is waiting for its
// reload command.
func testConcurrentRollbackHint(tester *hintTester) {
	const cmdRollback, cmdShowLog = "omen-agent rollback --certificate web", "cat /var/log/renew.log"
	tester.appendConfig("[certificate.service]\n" + `reload = ["/bin/sh", "-c", "while [ -e /run/slow ]; do sleep 0.1; done"]`)
	tester.mustShell(cmdRenew + " && touch /run/slow")
	waitForOutput := func(command, want string) {
		tester.t.Helper()
		wait.For(tester.t, commandTimeout, command+" to print "+want, func() bool {
			output, _ := tester.tryShell(command)
			return strings.Contains(output, want)
		})
	}
	tester.mustShell("setsid omen-agent renew >/var/log/renew.log 2>&1 & echo $! >/run/renew.pid")
	waitForOutput(cmdStatus, "has been running for")
	waitForOutput(cmdRollback, "wait for the reload command to finish") // the rollback waits for the reload command
	tester.subtest("install lock held", func(tester *hintTester) {
		holdInstallLock(tester.ctx, tester.t, tester.testHost)
		tester.mustShell("rm /run/slow")
		waitForOutput(cmdStatus, "has finished")
		tester.mustShell("kill -STOP $(cat /run/renew.pid)")
	})
	tester.mustShell(cmdRollback + " && kill -CONT $(cat /run/renew.pid)")
	waitForOutput(cmdShowLog, "hint: ")
	tester.expectProblem(cmdShowLog, "rolled back the new certificate").runHint(cmdStatus, "web")
}

func testExpiringRootHint(tester *hintTester) {
	mount := tester.useDedicatedCA("72h not_before_duration=8000h")
	tester.mustShell(cmdRenew)
	expiryProblem := tester.expectDoctorProblem("pki-anchor", "hint: ")
	oldRoot := must.Get(tester.ReadFile(testnet.AnchorFile))(tester.t)
	newRoot := tester.mustShell("bao write -field=certificate "+mount+"/root/rotate/internal common_name=Next issuer_name=next key_type=ec ttl=8760h 2>/dev/null") + "\n"
	must.OK(tester.t, tester.WriteFile(testnet.AnchorFile, append(oldRoot, newRoot...), 0o644))
	tester.mustShell("bao write " + mount + "/root/replace default=next")
	expiryProblem.repair(cmdRenew)
	must.OK(tester.t, tester.WriteFile(testnet.AnchorFile, []byte(newRoot), 0o644))
	tester.mustShell("openssl verify -CAfile " + testnet.AnchorFile + " /etc/web/omen/web.crt")
	expiryProblem.checkResolved()
}

func testNodeDownHint(tester *hintTester) {
	tester.editConfig(`s,"` + testnet.BaoAddress + `",&\, "https://` + tester.IP + `:8200",`)
	tester.expectDoctorProblem("openbao-reachable", "start OpenBao on that node").runHint("bao auth list", "tpm/ tpm", must.Get(tester.env.Network.Tools.Version(tester.ctx))(tester.t))
}

// TestSharedCAHint covers a manually configured OpenBao in which the same CA issues Keylime's
// client and server certificates.
func TestSharedCAHint(t *testing.T) {
	runHintCases(t, []hintCase{{"shared CA", testSharedCAHint}})
}

func testSharedCAHint(tester *hintTester) {
	tester.testHost = tester.env.addHost(tester.ctx, tester.t, "agent", testnet.Agent)
	tester.mustShell("cp " + testnet.AnchorFile + " " + testnet.ClientCAAnchorFile)
	tester.mustShell("bao secrets disable " + testnet.ClientCAMount)
	p := tester.expectDoctorProblem("pki-client-auth", "A separate CA for Keylime's clients")
	const initCmd = "omen init --keylime --yes"
	tester.mustShell(initCmd+" "+tester.expectProblem(initCmd, "was not created by omen").suggestedCommand("--pki pki_int"), "Keylime")
	root := tester.mustShell("bao read -field=certificate " + testnet.ClientCAMount + "/cert/ca")
	must.OK(tester.t, tester.WriteFile(testnet.ClientCAAnchorFile, []byte(root), 0o644))
	p.checkResolved()
}
