// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"crypto/sha256"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/tpm"
)

const (
	cmdRenew       = "omen-agent renew"
	cmdStatus      = "omen-agent status"
	cmdConfigCheck = "omen-agent config check"
	cmdUnseal      = "omen-agent unseal"
)

// TestCertificateHintsFixProblems checks that following the hints about installed certificates
// repairs them.
func TestCertificateHintsFixProblems(t *testing.T) {
	runHintCases(t, []hintCase{
		{"damage", testDamagedCertificateHints},
		{"keys", testSealedKeyHints},
		{"service", testServiceHints},
		{"interrupted", testInterruptedInstallHints},
		{"rollback", testRollbackHints},
		{"sets", testCertificateSetHints},
		{"reload", testSlowReloadHints},
		{"concurrent rollback", testConcurrentRollbackHint},
	})
}

// cmdSelfSignTenant overwrites tenant.crt with a self-signed certificate for the tenant's key. The
// certificate has no key usage. The caller appends the validity in days.
const cmdSelfSignTenant = "openssl req -new -key tenant.key -subj /CN=other | openssl x509 -req -key tenant.key -out tenant.crt -days "

func testDamagedCertificateHints(tester *hintTester) {
	tester.expectDoctorProblem("certificates-installed", "no certificate is installed").runHint(cmdRenew).checkResolved()
	for _, tc := range []struct{ check, damage, message string }{
		{"certificates-installed", "rm tenant.crt", "missing: tenant"},
		{"certificate-validity", cmdSelfSignTenant + "-1", "expired"},
		{"certificate-chain", cmdSelfSignTenant + "1", "does not reach the root"},
		{"certificate-usage", cmdSelfSignTenant + "1", "does not have exactly the extended key usage"},
		{"certificate-names", cmdSelfSignTenant + "1", "agent.toml says"},
		{"certificate-pair", "cp /etc/web/omen/web.crt tenant.crt", "does not belong"},
		{"certificate-owner", "chmod 0666 tenant.crt", "mode or owner changed"},
		{"certificate-files", "echo >>ca.crt", "ca.crt: changed"},
		{"certificate-files", "echo >>/etc/web/omen/web.crt", "web.crt: changed"},
		{"certificate-owner", "chown keylime /etc/web/omen/web.crt", "mode or owner changed"},
	} {
		tester.mustShell("cd " + currentGenerationLink + " && " + tc.damage)
		tester.expectDoctorProblem(tc.check, tc.message).runHint(cmdRenew).checkResolved()
	}
	tester.mustShell("rm -r /etc/web/omen")
	tester.expectProblem(cmdStatus, "is missing; mount").runHint(cmdRenew).checkResolved()

	tester.mustShell("echo '[tenant]\nclient_cert = mine.crt' >/etc/keylime/tenant.conf.d/99-site.conf")
	tester.expectProblem(cmdRenew, "setting is overridden")
	tester.mustShell("rm /etc/keylime/tenant.conf.d/99-site.conf")
	tester.expectDoctorProblem("last-renewal", "failed: ").runHint(cmdRenew).checkResolved()
}

func testSealedKeyHints(tester *hintTester) {
	tester.mustShell(cmdRenew)
	tester.simulateReboot(tester.ctx, tester.t)
	tester.expectDoctorProblem("certificate-keys", "was not unsealed").runHint(cmdUnseal).checkResolved()
	tester.simulateReboot(tester.ctx, tester.t)
	tester.expectProblem(cmdStatus, "not unsealed since the last boot").runHint(cmdUnseal).checkResolved()

	tester.mustShell("rm -r /var/lib/omen-agent/state")
	tester.simulateReboot(tester.ctx, tester.t)
	tester.expectProblem(cmdUnseal, "this host's state directory is missing").runHint(cmdRenew).checkResolved()

	tester.simulateReboot(tester.ctx, tester.t)
	value := tester.extendPCR7(tester.t)
	tester.enrol(tester.ctx, tester.t)
	pcrChanged := tester.expectProblem(cmdUnseal, "PCR [7] changed")
	pcrChanged.runHint(cmdRenew).checkResolved()
	digest := sha256.Sum256([]byte("a new dbx"))
	pcrChanged.runHintWithArgs("omen-agent prepare-update", fmt.Sprintf("7=%x", sha256.Sum256(append(value, digest[:]...))))
	tester.simulateReboot(tester.ctx, tester.t)
	tester.extendPCR7(tester.t)
	tester.extendPCR7(tester.t)
	tester.mustShell(cmdUnseal, "tenant")

	tester.enrol(tester.ctx, tester.t)
	announce := func(n int) string { return fmt.Sprintf("omen-agent prepare-update 7=%064x", n) }
	for n := range 6 {
		tester.mustShell(announce(n))
	}
	tester.expectProblem(announce(6), "states are already prepared").runHint("omen-agent prepare-update").checkResolved()
}

// setUpWebService configures "openssl s_server" as the service of the certificate "web", and runs a
// renewal to start it. On startup, the service runs the one-time script /run/web.once if that file
// exists.
func (h *hintTester) setUpWebService() {
	h.t.Helper()
	h.mustShell("cp /usr/bin/openssl /usr/local/lib/web") // omen-agent finds the process by its name
	must.OK(h.t, h.WriteFile("/usr/local/bin/web", []byte("#!/bin/sh\ncd /etc/web/omen\n"+
		"if [ -e /run/web.once ]; then mv /run/web.once /run/web.done; . /run/web.done; fi\n"+
		"exec /usr/local/lib/web s_server -quiet -www -accept "+h.IP+":8443 -cert web.crt -cert_chain web.crt -key web.key\n"), 0o755))
	h.appendConfig("[certificate.service]\nstart = [\"/usr/local/bin/web\"]\nuser = \"root\"\npid_file = \"/run/web.pid\"\nprobe = \"" + h.IP + ":8443\"")
	h.mustShell(cmdRenew)
}

func testServiceHints(tester *hintTester) {
	tester.setUpWebService()
	tester.mustShell("echo 'exit 1' >/run/web.once")
	tester.expectProblem(cmdRenew, "rolled back")
	tester.expectProblem(cmdStatus, "paused").runHint(cmdRenew).checkResolved()

	tester.mustShell("cp -aL /etc/web/omen /etc/web/before && " + cmdRenew + " && echo 'cd /etc/web/before' >/run/web.once")
	tester.restartWebService()
	staleCertProblem := tester.expectDoctorProblem("served", "is installed")
	tester.restartWebService()
	staleCertProblem.runHint("omen-agent verify").checkResolved()
}

// restartWebService restarts the service of the certificate "web" without involving omen-agent.
func (h *hintTester) restartWebService() {
	h.t.Helper()
	isListening := func() bool {
		_, err := h.env.Network.ServedCertificate(h.ctx, h.IP+":8443")
		return err == nil
	}
	h.mustShell("kill $(cat /run/web.pid)")
	wait.For(h.t, commandTimeout, "the service to stop", func() bool { return !isListening() })
	h.mustShell("setsid /usr/local/bin/web >/dev/null 2>&1 & echo $! >/run/web.pid")
	wait.For(h.t, commandTimeout, "the service to listen", isListening)
}

// testInterruptedInstallHints kills omen-agent while it installs the certificate "web". The Keylime
// certificates are not part of that installation.
func testInterruptedInstallHints(tester *hintTester) {
	tester.setUpWebService()
	tester.mustShell(cmdRenew)
	for _, command := range []string{cmdStatus, "omen-agent doctor --check last-renewal"} {
		for _, fix := range []string{cmdRenew, "omen-agent rollback"} {
			tester.tryShell(`echo "kill -9 $$" >/run/web.once; exec omen-agent renew --certificate web`)
			tester.expectProblem(command, "installation was interrupted").fillPlaceholders("NAME", "web").runHint(fix).checkResolved()
		}
	}
}

func testRollbackHints(tester *hintTester) {
	tester.mustShell(cmdRenew)
	tester.expectProblem("omen-agent rollback --certificate web", "nothing was installed before").repair("omen-agent uninstall")
	tester.mustShell("test ! -e /etc/web/omen/web.crt")

	tester.mustShell(cmdRenew + " && " + cmdRenew)
	tester.mustShell("cd /etc/keylime && cp -aL certs hand && rm certs && mv hand certs")
	tester.expectProblem("omen-agent rollback", "has been replaced by a regular directory").runHint(cmdRenew).checkResolved()

	tester.expectProblem("omen-agent forget", "is still installed").repair("omen-agent uninstall").runHint("omen-agent forget", "removed from the TPM")

	tester.mustShell(cmdRenew)
	tester.expectProblem("omen-agent detach", "to restore the original files").repair("omen-agent uninstall")
	tester.mustShell("test ! -e /etc/web/omen/web.crt")
}

func testCertificateSetHints(tester *hintTester) {
	tester.mustShell(cmdRenew)
	tester.editConfig("s,/etc/web/omen,/etc/web/moved,")
	movedSetProblem := tester.expectProblem(cmdRenew, "this set is installed at")
	tester.editConfig("s,^folder = .*," + regexp.MustCompile(`directory = ".*?"`).FindString(movedSetProblem.text) + ",")
	movedSetProblem.repair("omen-agent uninstall")
	tester.editConfig("s,/etc/web/omen,/etc/web/moved,")
	movedSetProblem.checkResolved()
	tester.mustShell("test -e /etc/web/moved/web.crt -a ! -e /etc/web/omen/web.crt")

	must.OK(tester.t, tester.WriteAgentConfig(tester.certificates))
	orphanedSetProblem := tester.expectProblem(cmdStatus, "is not renewed")
	orphanedSetProblem.repair("omen-agent uninstall").repair(cmdRenew).checkResolved()
	tester.mustShell("test -e " + testnet.CertsDir + "/tenant.crt -a ! -e /etc/web/moved/web.crt")
}

// testSlowReloadHints covers a reload command that is still running when omen-agent stops waiting
// for it.
func testSlowReloadHints(tester *hintTester) {
	tester.appendConfig("[certificate.service]\n" + `reload = ["/usr/bin/flock", "/run/slow.lock", "true"]`)
	tester.mustShell(cmdRenew)
	isRunning := func() bool {
		output, _ := tester.tryShell(cmdStatus)
		return strings.Contains(output, "has been running for")
	}
	tester.subtest("while it runs", func(tester *hintTester) {
		holdLock(tester.ctx, tester.t, tester.Host, "/run/slow.lock")
		renewal := must.Get(tester.Start("/var/log/renew.log", "omen-agent", "renew"))(tester.t)
		wait.For(tester.t, commandTimeout, "the reload command to start", isRunning)
		must.OK(tester.t, renewal.Stop(commandTimeout))
		tester.expectProblem("omen-agent rollback --certificate web", "wait for the reload command to finish").runHint(cmdStatus, "/usr/bin/flock", "has been running for")
	})
	wait.For(tester.t, commandTimeout, "the reload command to exit", func() bool { return !isRunning() })
	reloadEndedProblem := tester.expectProblem(cmdStatus, "has finished")
	if command := tester.expectProblem("cat /var/log/renew.log", "the command keeps running").suggestedCommand(cmdRenew); command != reloadEndedProblem.suggestedCommand(cmdRenew) {
		tester.t.Errorf("the stopped renewal and status suggest different commands: %s", command)
	}
	reloadEndedProblem.runHint(cmdRenew).checkResolved()
}

// TestTPMHintsFixProblems follows the hints about the TPM, using a simulated TPM.
func TestTPMHintsFixProblems(t *testing.T) {
	runHintCases(t, []hintCase{
		{"leftovers", testTPMCleanupHints},
		{"sessions", testLeakedSessionHints},
		{"persistent keys", testPersistentKeyHint},
		{"banks", testPCRBankHint},
		{"world-accessible device", testTPMPermissionHint},
		{"cleared", testClearedTPMHints},
		{"password", testOwnerPasswordHint},
		{"wrong EK certificate", testWrongEKCertificateHint},
	})
}

// tctiFlag returns the flag that points tpm2-tools at the host's simulated TPM.
func (h *hintTester) tctiFlag() string { return "--tcti=swtpm:path=" + h.TPM.Socket() }

func testTPMCleanupHints(tester *hintTester) {
	must.Get(tester.TPM.Occupy(3))(tester.t)
	tester.expectDoctorProblem("tpm-handles", "room for 0 objects").repair("tpm2_flushcontext -t " + tester.tctiFlag()).checkResolved()
	must.Get(tester.TPM.Occupy(3))(tester.t)
	tester.expectProblem(cmdRenew, "another program is using the TPM").repair("tpm2_flushcontext -t " + tester.tctiFlag()).checkResolved()

	must.OK(tester.t, tester.TPM.Evict(attest.AKHandle))
	must.Get(tester.TPM.Persist(tpm2.TPMRHOwner, attest.AKHandle, tpm2.ECCSRKTemplate))(tester.t)
	tester.expectDoctorProblem("tpm-attestation-key", "another program's key").repair(fmt.Sprintf("tpm2_evictcontrol -c %#x %s", attest.AKHandle, tester.tctiFlag())).checkResolved()

	must.OK(tester.t, tester.TPM.LockOut())
	tester.expectDoctorProblem("tpm-lockout", "locked out").repair("tpm2_dictionarylockout -c " + tester.tctiFlag()).checkResolved()
}

func testTPMPermissionHint(tester *hintTester) {
	tester.mustShell("touch /run/tpm && mount --bind " + tester.TPM.Socket() + " /run/tpm && chmod 0666 /run/tpm")
	tester.editConfig(`s,^device.*,device = "unix:/run/tpm",`)
	tester.expectDoctorProblem("tpm-access", "every user of this host can use the TPM").repair("chmod o= /run/tpm").checkResolved()
}

func testClearedTPMHints(tester *hintTester) {
	wipe := func() {
		must.OK(tester.t, tester.TPM.Clear())
		tester.mustShell("bao write -f auth/tpm/host/" + tester.Name + "/accept-reset")
	}
	must.Get(tester.TPM.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm.SRKTemplate()))(tester.t)
	tester.mustShell(cmdRenew)
	wipe()
	tester.expectDoctorProblem("tpm-storage-root", "the recorded storage root key is missing or has been replaced").runHint(cmdRenew).checkResolved()
	wipe()
	tester.mustShell("rm -r " + plaintextKeyDir)
	tester.expectProblem(cmdUnseal, "the TPM was cleared or replaced").runHint(cmdRenew).checkResolved()
}

func testOwnerPasswordHint(tester *hintTester) {
	tester.mustShell(cmdRenew)
	must.OK(tester.t, tester.TPM.SetAuth(tpm2.TPMRHOwner, "secret"))
	tester.simulateReboot(tester.ctx, tester.t)
	tester.expectProblem(cmdUnseal, "has a password").runHint(cmdRenew)
	tester.simulateReboot(tester.ctx, tester.t)
	tester.mustShell(cmdUnseal, "tenant")
}

func testWrongEKCertificateHint(tester *hintTester) {
	id := must.Get(tester.ReadIdentity(tester.ctx))(tester.t).TPMID
	tester.editConfig(`s,^event_log.*,&\nek_certificate = "` + testnet.AnchorFile + `",`)
	wrongTPM := tester.expectProblem(cmdRenew, "the EK certificate is for another TPM")
	tester.editConfig("s,^ek_certificate.*," + regexp.MustCompile(`ek_certificate = ".*?"`).FindString(wrongTPM.text) + ",")
	wrongTPM.runHint("omen-agent identity", id)
}
