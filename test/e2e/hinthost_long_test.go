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

func testDamagedCertificateHints(r *hintTester) {
	r.expectDoctorProblem("certificates-installed", "no certificate of this set").runHint(cmdRenew).checkResolved()
	for _, tc := range []struct{ check, damage, message string }{
		{"certificates-installed", "rm tenant.crt", "missing: tenant"},
		{"certificate-validity", cmdSelfSignTenant + "-1", "expired"},
		{"certificate-chain", cmdSelfSignTenant + "1", "does not reach the root"},
		{"certificate-usage", cmdSelfSignTenant + "1", "not exactly the one"},
		{"certificate-names", cmdSelfSignTenant + "1", "agent.toml says"},
		{"certificate-pair", "cp /etc/web/omen/web.crt tenant.crt", "does not belong"},
		{"certificate-owner", "chmod 0666 tenant.crt", "mode or owner changed"},
		{"certificate-files", "echo >>ca.crt", "ca.crt: changed"},
		{"certificate-files", "echo >>/etc/web/omen/web.crt", "web.crt: changed"},
		{"certificate-owner", "chown keylime /etc/web/omen/web.crt", "mode or owner changed"},
	} {
		r.mustShell("cd " + currentGenerationLink + " && " + tc.damage)
		r.expectDoctorProblem(tc.check, tc.message).runHint(cmdRenew).checkResolved()
	}
	r.mustShell("rm -r /etc/web/omen")
	r.expectProblem(cmdStatus, "is missing: mount").runHint(cmdRenew).checkResolved()

	r.mustShell("echo '[tenant]\nclient_cert = mine.crt' >/etc/keylime/tenant.conf.d/99-site.conf")
	r.expectProblem(cmdRenew, "setting is overridden")
	r.mustShell("rm /etc/keylime/tenant.conf.d/99-site.conf")
	r.expectDoctorProblem("last-renewal", "failed: ").runHint(cmdRenew).checkResolved()
}

func testSealedKeyHints(r *hintTester) {
	r.mustShell(cmdRenew)
	r.simulateReboot(r.ctx, r.t)
	r.expectDoctorProblem("certificate-keys", "was not unsealed").runHint(cmdUnseal).checkResolved()
	r.simulateReboot(r.ctx, r.t)
	r.expectProblem(cmdStatus, "not unsealed since boot").runHint(cmdUnseal).checkResolved()

	r.mustShell("rm -r /var/lib/omen-agent/state")
	r.simulateReboot(r.ctx, r.t)
	r.expectProblem(cmdUnseal, "state folder of this host is missing").runHint(cmdRenew).checkResolved()

	r.simulateReboot(r.ctx, r.t)
	value := r.extendPCR7(r.t)
	r.enrol(r.ctx, r.t)
	pcrChanged := r.expectProblem(cmdUnseal, "PCR [7] changed")
	pcrChanged.runHint(cmdRenew).checkResolved()
	digest := sha256.Sum256([]byte("a new dbx"))
	pcrChanged.runHintWithArgs("omen-agent announce", fmt.Sprintf("7=%x", sha256.Sum256(append(value, digest[:]...))))
	r.simulateReboot(r.ctx, r.t)
	r.extendPCR7(r.t)
	r.extendPCR7(r.t)
	r.mustShell(cmdUnseal, "tenant")

	r.enrol(r.ctx, r.t)
	announce := func(n int) string { return fmt.Sprintf("omen-agent announce 7=%064x", n) }
	for n := range 6 {
		r.mustShell(announce(n))
	}
	r.expectProblem(announce(6), "states are announced").runHint("omen-agent announce").checkResolved()
}

// setUpWebService configures "openssl s_server" as the service of the certificate "web", and runs a
// renewal to start it. On startup, the service runs the one-time script /run/web.once if that file
// exists.
func (r *hintTester) setUpWebService() {
	r.t.Helper()
	r.mustShell("cp /usr/bin/openssl /usr/local/lib/web") // omen-agent finds the process by its name
	must.OK(r.t, r.WriteFile("/usr/local/bin/web", []byte("#!/bin/sh\ncd /etc/web/omen\n"+
		"if [ -e /run/web.once ]; then mv /run/web.once /run/web.done; . /run/web.done; fi\n"+
		"exec /usr/local/lib/web s_server -quiet -www -accept "+r.IP+":8443 -cert web.crt -cert_chain web.crt -key web.key\n"), 0o755))
	r.appendConfig("[certificate.service]\nstart = [\"/usr/local/bin/web\"]\nuser = \"root\"\npid_file = \"/run/web.pid\"\nprobe = \"" + r.IP + ":8443\"")
	r.mustShell(cmdRenew)
}

func testServiceHints(r *hintTester) {
	r.setUpWebService()
	r.mustShell("echo 'exit 1' >/run/web.once")
	r.expectProblem(cmdRenew, "rolled back")
	r.expectProblem(cmdStatus, "held back").runHint(cmdRenew).checkResolved()

	r.mustShell("cp -aL /etc/web/omen /etc/web/before && " + cmdRenew + " && echo 'cd /etc/web/before' >/run/web.once")
	r.restartWebService()
	staleCertProblem := r.expectDoctorProblem("served", "is installed")
	r.restartWebService()
	staleCertProblem.runHint("omen-agent verify").checkResolved()
}

// restartWebService restarts the service of the certificate "web" without involving omen-agent.
func (r *hintTester) restartWebService() {
	r.t.Helper()
	isListening := func() bool {
		_, err := r.env.Network.ServedCertificate(r.ctx, r.IP+":8443")
		return err == nil
	}
	r.mustShell("kill $(cat /run/web.pid)")
	wait.For(r.t, commandTimeout, "the service to stop", func() bool { return !isListening() })
	r.mustShell("setsid /usr/local/bin/web >/dev/null 2>&1 & echo $! >/run/web.pid")
	wait.For(r.t, commandTimeout, "the service to listen", isListening)
}

// testInterruptedInstallHints kills omen-agent while it installs the certificate "web". The Keylime
// certificates are not part of that installation.
func testInterruptedInstallHints(r *hintTester) {
	r.setUpWebService()
	r.mustShell(cmdRenew)
	for _, command := range []string{cmdStatus, "omen-agent doctor --check last-renewal"} {
		for _, fix := range []string{cmdRenew, "omen-agent rollback"} {
			r.tryShell(`echo "kill -9 $$" >/run/web.once; exec omen-agent renew --certificate web`)
			r.expectProblem(command, "installation was interrupted").fillPlaceholders("NAME", "web").runHint(fix).checkResolved()
		}
	}
}

func testRollbackHints(r *hintTester) {
	r.mustShell(cmdRenew)
	r.expectProblem("omen-agent rollback --certificate web", "there is no set before").runHint("omen-agent uninstall")
	r.mustShell("test ! -e /etc/web/omen/web.crt")

	r.mustShell(cmdRenew + " && " + cmdRenew)
	r.mustShell("cd /etc/keylime && cp -aL certs hand && rm certs && mv hand certs")
	r.expectProblem("omen-agent rollback", "is a folder again").runHint(cmdRenew).checkResolved()

	r.expectProblem("omen-agent forget", "is installed").runHint("omen-agent uninstall").runHint("omen-agent forget", "removed from the TPM")

	r.mustShell(cmdRenew)
	r.expectProblem("omen-agent detach", "to restore what was there before").runHint("omen-agent uninstall")
	r.mustShell("test ! -e /etc/web/omen/web.crt")
}

func testCertificateSetHints(r *hintTester) {
	r.mustShell(cmdRenew)
	r.editConfig("s,/etc/web/omen,/etc/web/moved,")
	movedSetProblem := r.expectProblem(cmdRenew, "this set is installed at")
	r.editConfig("s,^folder = .*," + regexp.MustCompile(`folder = ".*?"`).FindString(movedSetProblem.text) + ",")
	movedSetProblem.runHint("omen-agent uninstall")
	r.editConfig("s,/etc/web/omen,/etc/web/moved,")
	movedSetProblem.checkResolved()
	r.mustShell("test -e /etc/web/moved/web.crt -a ! -e /etc/web/omen/web.crt")

	must.OK(r.t, r.WriteAgentConfig(r.certificates))
	orphanedSetProblem := r.expectProblem(cmdStatus, "is not renewed")
	orphanedSetProblem.runHint("omen-agent uninstall").runHint(cmdRenew).checkResolved()
	r.mustShell("test -e " + testnet.CertsDir + "/tenant.crt -a ! -e /etc/web/moved/web.crt")
}

// testSlowReloadHints covers a reload command that is still running when omen-agent stops waiting
// for it.
func testSlowReloadHints(r *hintTester) {
	r.appendConfig("[certificate.service]\n" + `reload = ["/usr/bin/flock", "/run/slow.lock", "true"]`)
	r.mustShell(cmdRenew)
	isRunning := func() bool {
		output, _ := r.tryShell(cmdStatus)
		return strings.Contains(output, "has been running")
	}
	r.subtest("while it runs", func(r *hintTester) {
		holdLock(r.ctx, r.t, r.Host, "/run/slow.lock")
		renewal := must.Get(r.Start("/var/log/renew.log", "omen-agent", "renew"))(r.t)
		wait.For(r.t, commandTimeout, "the reload command to start", isRunning)
		must.OK(r.t, renewal.Stop(commandTimeout))
		r.expectProblem("omen-agent rollback --certificate web", "wait until it has ended").runHint(cmdStatus, "/usr/bin/flock", "has been running")
	})
	wait.For(r.t, commandTimeout, "the reload command to exit", func() bool { return !isRunning() })
	reloadEndedProblem := r.expectProblem(cmdStatus, "has ended")
	if command := r.expectProblem("cat /var/log/renew.log", "it goes on").suggestedCommand(cmdRenew); command != reloadEndedProblem.suggestedCommand(cmdRenew) {
		r.t.Errorf("the stopped renewal and status suggest different commands: %s", command)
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
func (r *hintTester) tctiFlag() string { return "--tcti=swtpm:path=" + r.TPM.Socket() }

func testTPMCleanupHints(r *hintTester) {
	must.Get(r.TPM.Occupy(3))(r.t)
	r.expectDoctorProblem("tpm-handles", "room for 0 objects").runHintWithArgs("tpm2_flushcontext", r.tctiFlag()).checkResolved()
	must.Get(r.TPM.Occupy(3))(r.t)
	r.expectProblem(cmdRenew, "another program uses the TPM").runHintWithArgs("tpm2_flushcontext", r.tctiFlag()).checkResolved()

	must.OK(r.t, r.TPM.Evict(attest.AKHandle))
	must.Get(r.TPM.Persist(tpm2.TPMRHOwner, attest.AKHandle, tpm2.ECCSRKTemplate))(r.t)
	r.expectDoctorProblem("tpm-attestation-key", "another program's key").runHintWithArgs("tpm2_evictcontrol", fmt.Sprintf("-c %#x %s", attest.AKHandle, r.tctiFlag())).checkResolved()

	must.OK(r.t, r.TPM.LockOut())
	r.expectDoctorProblem("tpm-lockout", "locked out").runHintWithArgs("tpm2_dictionarylockout", r.tctiFlag()).checkResolved()
}

func testTPMPermissionHint(r *hintTester) {
	r.mustShell("touch /run/tpm && mount --bind " + r.TPM.Socket() + " /run/tpm && chmod 0666 /run/tpm")
	r.editConfig(`s,^device.*,device = "unix:/run/tpm",`)
	r.expectDoctorProblem("tpm-access", "every user of this host can use it").runHint("chmod").checkResolved()
}

func testClearedTPMHints(r *hintTester) {
	wipe := func() {
		must.OK(r.t, r.TPM.Clear())
		r.mustShell("bao write -f auth/tpm/host/" + r.Name + "/accept-reset")
	}
	must.Get(r.TPM.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm.SRKTemplate()))(r.t)
	r.mustShell(cmdRenew)
	wipe()
	r.expectDoctorProblem("tpm-storage-root", "another key than the one on record").runHint(cmdRenew).checkResolved()
	wipe()
	r.mustShell("rm -r " + plaintextKeyDir)
	r.expectProblem(cmdUnseal, "the TPM was cleared or replaced").runHint(cmdRenew).checkResolved()
}

func testOwnerPasswordHint(r *hintTester) {
	r.mustShell(cmdRenew)
	must.OK(r.t, r.TPM.SetAuth(tpm2.TPMRHOwner, "secret"))
	r.simulateReboot(r.ctx, r.t)
	r.expectProblem(cmdUnseal, "has a password").runHint(cmdRenew)
	r.simulateReboot(r.ctx, r.t)
	r.mustShell(cmdUnseal, "tenant")
}

func testWrongEKCertificateHint(r *hintTester) {
	id := must.Get(r.ReadIdentity(r.ctx))(r.t).TPMID
	r.editConfig(`s,^event_log.*,&\nek_certificate = "` + testnet.AnchorFile + `",`)
	wrongTPM := r.expectProblem(cmdRenew, "the certificate is for another TPM")
	r.editConfig("s,^ek_certificate.*," + regexp.MustCompile(`ek_certificate = ".*?"`).FindString(wrongTPM.text) + ",")
	wrongTPM.runHint("omen-agent identity", id)
}
