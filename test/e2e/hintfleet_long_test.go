// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// TestFleetHintsFixProblems follows the hints that suggest an omen command, in a fleet that was set
// up with "omen init".
func TestFleetHintsFixProblems(t *testing.T) {
	r := newHintTester(t, func(ctx context.Context, w *testnet.Network, h *testnet.Host) error {
		return w.StartFreshOpenBao(ctx, h)
	})
	r.mustShell("omen init --yes --virtual-roots " + testnet.VendorFile)
	r.testHost = &testHost{Host: must.Get(r.env.Network.AddHost(r.ctx, "web", "10.10.2.101"))(t), env: r.env}
	must.OK(t, r.operator.WriteFile("fleet.toml", fmt.Sprintf("server = %q\n[host.web]\nnginx = \"web.test\"\n", testnet.BaoAddress)))
	r.mustShell("mkdir -p /etc/omen-agent")
	joinCmd := testJoinHints(r)
	r.subtest("roles", testApplyHints)
	r.subtest("move", func(r *hintTester) { testRejoinHints(r, joinCmd) })
}

// writeMinimalConfig writes an agent.toml that contains only the TPM device and the reload command
// for nginx.
func (h *hintTester) writeMinimalConfig() {
	h.t.Helper()
	const text = "[tpm]\ndevice = %q\n[[certificate]]\nprofile = \"nginx\"\n[certificate.service]\nreload = [\"/bin/true\"]\n"
	must.OK(h.t, h.WriteFile(testnet.AgentConfig, fmt.Appendf(nil, text, h.TPM.Device()), 0o644))
}

// joinCommand runs an omen command and returns the "omen-agent join" command in its output.
func (h *hintTester) joinCommand(command string) string {
	h.t.Helper()
	return regexp.MustCompile(`(?m)^.*omen-agent join .*$`).FindString(h.mustShell(command, "omen-agent join "))
}

func testJoinHints(tester *hintTester) (joinCmd string) {
	noConfig := tester.expectProblem(cmdStatus, "no such file")
	tester.writeMinimalConfig()
	joinCmd = tester.joinCommand("omen join-command nginx")
	hash := regexp.MustCompile(`[0-9a-f]{64}`).FindString(joinCmd)
	for badHash, message := range map[string]string{hash[1:]: "is not a SHA-256", strings.Repeat("0", 64): "the join document was deleted"} {
		suggestedJoinCmd := tester.joinCommand(tester.expectProblem(strings.Replace(joinCmd, hash, badHash, 1), message).suggestedCommand("omen join-command") + " nginx")
		if suggestedJoinCmd != joinCmd {
			tester.t.Errorf("join command = %s, want %s", suggestedJoinCmd, joinCmd)
		}
	}
	if !strings.HasPrefix(joinCmd, noConfig.suggestedCommand("omen-agent join")) {
		tester.t.Errorf("the hint on a host without agent.toml does not suggest %s", joinCmd)
	}

	approvalPending := tester.expectProblem(joinCmd+" --no-wait", "waiting for an operator").fillPlaceholders("<host>", "web")
	output, _ := tester.tryShell(approvalPending.command)
	code := regexp.MustCompile(`code (\S+(?: \S+)*)`).FindStringSubmatch(output)[1]
	approvalPending.runHintWithArgs("omen approve", "<<END\n"+code+"\nEND").checkResolved()
	noConfig.checkResolved()
	noSystemd := tester.expectProblem(joinCmd, "systemd is not running")
	tester.mustShell("rm -r /run/omen-agent/nginx")
	noSystemd.runHint(cmdUnseal, "nginx")
	tester.mustShell("rm /etc/nginx/omen/nginx.pem")
	daemon := must.Get(tester.Start(daemonLog, "sh", "-c", "exec "+noSystemd.suggestedCommand("omen-agent run")))(tester.t)
	wait.For(tester.t, commandTimeout, "the daemon to restore nginx.pem", func() bool {
		_, code := tester.tryShell("test -e /etc/nginx/omen/nginx.pem")
		return code == 0
	})
	must.OK(tester.t, daemon.Stop(commandTimeout))
	return joinCmd
}

func testApplyHints(tester *hintTester) {
	const role, policy = "pki_int/roles/web.nginx", "sys/policies/acl/omen-host-web"
	editPolicyCmd := func(script string) string {
		return "bao read -field=policy " + policy + " | sed '" + script + "' | bao write " + policy + " policy=-"
	}
	applyAndCheck := func(p *reportedProblem) {
		tester.t.Helper()
		// Ignore the exit code, because "omen apply" also reports that no nginx serves the
		// certificate.
		tester.tryShell(p.suggestedCommand("omen apply") + " --yes --no-ssh")
		p.checkResolved()
		tester.mustShell(cmdRenew)
	}
	tester.mustShell("bao patch " + role + " allowed_uri_sans='spiffe://*'")
	applyAndCheck(tester.expectDoctorProblem("pki-names", "the role issues every URI like"))
	tester.mustShell("bao delete " + role)
	applyAndCheck(tester.expectProblem(cmdRenew, "the PKI role does not exist"))
	tester.mustShell(editPolicyCmd("s,/report,/other,"))
	reportRejected := tester.expectProblem("omen-agent report", "does not accept reports")
	if command := tester.expectProblem(cmdStatus, reportRejected.message).suggestedCommand("omen apply"); command != reportRejected.suggestedCommand("omen apply") {
		tester.t.Errorf("status and report suggest different commands: %s", command)
	}
	tester.tryShell(reportRejected.suggestedCommand("omen apply") + " --yes --no-ssh")
	reportRejected.checkResolved()

	tester.mustShell(editPolicyCmd("s,sign/web.nginx,sign/*,"))
	broadPolicy := tester.expectDoctorProblem("pki-other-host", "the policy allows this host to use")
	// The hint must tell the operator to remove the wildcard path, because "omen apply" keeps
	// policy rules that operators have added.
	if !strings.Contains(broadPolicy.text, "remove sign paths with wildcards") {
		tester.t.Errorf("the hint leaves the pattern in the policy: %s", broadPolicy.text)
	}
	tester.mustShell(editPolicyCmd(`/sign\/\*/,/^}/d`))
	applyAndCheck(broadPolicy)
}

func testRejoinHints(tester *hintTester, joinCmd string) {
	clientCAFixResult := tester.expectProblem(joinCmd+" tenant", "has no CA for Keylime's clients").runHintWithArgs("omen init", "--yes")
	joinCmd = tester.joinCommand(clientCAFixResult.suggestedCommand("omen join-command") + " nginx tenant")
	if output, _ := tester.tryShell(joinCmd + " --no-wait"); strings.Contains(output, clientCAFixResult.message) {
		tester.t.Errorf("the new join command still reports the problem:\n%s", output)
	}

	tester.editConfig(`s/^role = .*/role = "another"/`)
	tester.expectProblem(tester.joinCommand("omen join-command nginx"), "undo the hand edits")
	tester.tryShell("rm /etc/omen-agent/joined/document.json") // leaves a manual setup
	otherFleet := tester.expectProblem(tester.joinCommand("omen join-command nginx"), "this host was set up by hand").repair("omen-agent uninstall")
	tester.writeMinimalConfig()
	otherFleet.checkResolved()
}
