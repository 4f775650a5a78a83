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
)

// The hints that name a command of omen are followed in a fleet that omen has set up.
func TestHintsForFleet(t *testing.T) {
	r := newOffice(t, func(ctx context.Context, w *testnet.World, h *testnet.Host) error { return w.StartNewOpenBao(ctx, h) })
	r.types("omen init --yes --virtual-roots " + testnet.VendorFile)
	r.machine = &machine{Host: must.Get(r.lab.World.AddHost(r.ctx, "web", "10.10.2.101"))(t), lab: r.lab}
	must.OK(t, r.operator.Write("fleet.toml", fmt.Sprintf("server = %q\n[host.web]\nnginx = \"web.test\"\n", testnet.BaoAddress)))
	r.types("mkdir -p /etc/omen-agent")
	line := hintsForJoin(r)
	r.within("roles", hintsForApply)
	r.within("move", func(r *reader) { hintsForMove(r, line) })
}

// describes writes an agent.toml that says only which TPM the host has, and how nginx is reloaded.
func (r *reader) describes() {
	r.t.Helper()
	const text = "[tpm]\ndevice = %q\n[[certificate]]\nprofile = \"nginx\"\n[certificate.service]\nreload = [\"/bin/true\"]\n"
	must.OK(r.t, r.WriteFile(testnet.AgentConfig, fmt.Appendf(nil, text, r.TPM.Device()), 0o644))
}

// joinLine returns the line that a command of the operator prints.
func (r *reader) joinLine(command string) string {
	r.t.Helper()
	return regexp.MustCompile(`(?m)^.*omen-agent join .*$`).FindString(r.types(command, "omen-agent join "))
}

func hintsForJoin(r *reader) (line string) {
	absent := r.sees(statusLine, "no such file")
	r.describes()
	line = r.joinLine("omen join-line nginx")
	hash := regexp.MustCompile(`[0-9a-f]{64}`).FindString(line)
	for bent, words := range map[string]string{hash[1:]: "is not a SHA-256", strings.Repeat("0", 64): "the document was deleted"} {
		printed := r.joinLine(r.sees(strings.Replace(line, hash, bent, 1), words).command("omen join-line") + " nginx")
		if printed != line {
			r.t.Errorf("the line is %s, not %s", printed, line)
		}
	}
	if !strings.HasPrefix(line, absent.command("omen-agent join")) {
		r.t.Errorf("a host without agent.toml is not told to type %s", line)
	}

	waiting := r.sees(line+" --no-wait", "waiting for an operator").fills("<host>", "web")
	output, _ := r.tries(waiting.line)
	code := regexp.MustCompile(`code (\S+(?: \S+)*)`).FindStringSubmatch(output)[1]
	waiting.followWith("omen approve", "<<END\n"+code+"\nEND").isGone()
	absent.isGone()
	byHand := r.sees(line, "systemd is not running")
	r.types("rm -r /run/omen-agent/nginx")
	byHand.follow(unsealLine, "nginx")
	r.types("rm /etc/nginx/omen/nginx.pem")
	daemon := must.Get(r.Start(runLog, "sh", "-c", "exec "+byHand.command("omen-agent run")))(r.t)
	r.awaits(func() bool { _, code := r.tries("test -e /etc/nginx/omen/nginx.pem"); return code == 0 })
	must.OK(r.t, daemon.Stop(typing))
	return line
}

func hintsForApply(r *reader) {
	const role, policy = "pki_int/roles/web.nginx", "sys/policies/acl/omen-host-web"
	rewrite := func(script string) string {
		return "bao read -field=policy " + policy + " | sed '" + script + "' | bao write " + policy + " policy=-"
	}
	applies := func(c *complaint) {
		r.t.Helper()
		r.tries(c.command("omen apply") + " --yes --no-ssh") // it also says that no nginx serves the certificate
		c.isGone()
		r.types(renewLine)
	}
	r.types("bao patch " + role + " allowed_uri_sans='spiffe://*'")
	applies(r.doctorSees("pki-names", "it issues every URI like"))
	r.types("bao delete " + role)
	applies(r.sees(renewLine, "the PKI role does not exist"))
	r.types(rewrite("s,/report,/other,"))
	refused := r.sees("omen-agent report", "does not take the reports")
	if command := r.sees(statusLine, refused.words).command("omen apply"); command != refused.command("omen apply") {
		r.t.Errorf("the status names another command than the report: %s", command)
	}
	r.tries(refused.command("omen apply") + " --yes --no-ssh")
	refused.isGone()

	r.types(rewrite("s,sign/web.nginx,sign/*,"))
	wide := r.doctorSees("pki-other-host", "the policy allows this host to use")
	if !strings.Contains(wide.text, "removes sign paths with a pattern") { // omen apply keeps what operators have added
		r.t.Errorf("the hint leaves the pattern in the policy: %s", wide.text)
	}
	r.types(rewrite(`/sign\/\*/,/^}/d`))
	applies(wide)
}

func hintsForMove(r *reader, line string) {
	keylime := r.sees(line+" tenant", "has no CA for Keylime's clients").followWith("omen init", "--yes")
	line = r.joinLine(keylime.command("omen join-line") + " nginx tenant")
	if output, _ := r.tries(line + " --no-wait"); strings.Contains(output, keylime.words) {
		r.t.Errorf("the new line says:\n%s", output)
	}

	r.edits(`s/^role = .*/role = "another"/`)
	other := r.sees(r.joinLine("omen join-line nginx"), "to move this host").follow("omen-agent uninstall")
	r.describes()
	other.isGone()
}
