// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"io"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/join"
	"funlab.casa/omen/internal/host/systemtrust"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/termsafe"
)

type joinCommand struct {
	URL    string   `arg:"" name:"url" help:"Address of OpenBao, as https://bao.example.org:8200."`
	Hash   string   `arg:"" name:"hash" help:"SHA-256 of the fleet's join document."`
	Word   []string `arg:"" name:"word" help:"Programs on this host, such as nginx; omen-agent programs lists them. Other words: trust, secret:NAME, quarantine, keylime-push-agent, keylime:KEY=VALUE; with no- before it, such a word is taken back."`
	NoWait bool     `help:"Do not wait for an operator to approve this host, but exit with code 9. Where systemd runs, omen-agent-join.service waits and joins."`
	Device string   `help:"TPM to use instead of /dev/tpmrm0: a device, unix:PATH or tcp:HOST:PORT." placeholder:"DEV"`

	TrustRoot []joindoc.Fingerprint `placeholder:"SHA256" help:"Trust this root again although the host has retired it, such as after OpenBao was restored from a snapshot."`
}

// Run joins this host to the fleet.
func (c *joinCommand) Run(inv *invocation) error {
	command, err := join.ParseCommand(c.URL, c.Hash, c.Word)
	if err != nil {
		return usageError(err)
	}
	joiner := inv.newJoin()
	joiner.Command = command
	joiner.Device = c.Device
	joiner.Wait = !c.NoWait
	joiner.TrustRoots = joindoc.Digests(c.TrustRoot)
	return inv.showJoinResult(joiner.Start(inv.ctx))
}

type continueCommand struct{}

// Run resumes a join that was started with --no-wait.
func (*continueCommand) Run(inv *invocation) error {
	return inv.showJoinResult(inv.newJoin().Continue(inv.ctx))
}

func (inv *invocation) newJoin() *join.Join {
	return &join.Join{ConfigPath: inv.cli.Config, Version: version, OnPendingApproval: inv.showApprovalCode, WatchProgress: inv.startProgress, Log: inv.log}
}

// showJoinResult prints the result of a successful join, or returns err. If the join conflicts with
// the existing agent.toml, it first prints the diff.
func (inv *invocation) showJoinResult(result *join.Result, err error) error {
	if manualConfigErr, ok := errors.AsType[*join.ManualConfigError](err); ok {
		termsafe.Fprintf(inv.stdout, "%s", termsafe.Lines(manualConfigErr.Diff, ""))
	}
	if err != nil {
		return err
	}
	return printResult(inv, result, printJoinResult)
}

// pendingApproval is the JSON output for a host that is waiting for an operator's approval.
type pendingApproval struct {
	Code string `json:"code"`
}

// showApprovalCode prints the approval code. With JSON output, a command that waits for the
// approval logs the code instead, so that standard output remains a single JSON document.
func (inv *invocation) showApprovalCode(code attest.Code, willWait bool) error {
	if willWait && inv.cli.Output == "json" {
		inv.log.Info("an operator has to approve this host", "code", code.String())
		return nil
	}
	return printResult(inv, pendingApproval{code.String()}, func(w io.Writer, h pendingApproval) {
		termsafe.Fprintf(w, "code %s        waiting for an operator\n", h.Code)
	})
}

func printJoinResult(w io.Writer, result *join.Result) {
	if result.AlreadyJoined {
		termsafe.Fprintf(w, "this host has already joined\n")
	}
	for _, c := range result.Certificates {
		if !slices.ContainsFunc(result.Unverified, func(d install.UnverifiedCertificate) bool { return d.Certificate == c.Name }) {
			termsafe.Fprintf(w, "%s\t%s %s until %s\n", c.Name, c.CommonName, usageLabel(c.Name), formatTime(c.NotAfter))
		}
	}
	for _, root := range result.SystemRoots {
		termsafe.Fprintf(w, "%s\t%s is in the system trust store\n", program.Trust, root.Name)
	}
	if len(result.SystemRoots) > 0 {
		termsafe.Fprintf(w, "\tnote: %s\n", program.TrustVisibilityNote)
	}
	if slices.ContainsFunc(result.SystemRoots, func(root systemtrust.Root) bool { return len(root.Domains) > 0 }) {
		termsafe.Fprintf(w, "\tnote: %s\n", program.NameConstraintsNote)
	}
	for _, s := range result.Secrets {
		termsafe.Fprintf(w, "%s\t%s\n", program.SecretPrefix+s.Name, formatSecret(s))
	}
	printUnverified(w, result.Unverified)
	if result.RenewalUnit == "" {
		termsafe.Fprintf(w, "systemd is not running: at boot, run omen-agent unseal before the services start, then omen-agent run, which renews\n")
		return
	}
	termsafe.Fprintf(w, "%s renews from here on\n", result.RenewalUnit)
}

// usageLabel returns "served", "valid" or "trusted" to describe the named certificate in the join
// output. Client certificates and the push agent's root CA are not "served", because no service
// presents them.
func usageLabel(name string) string {
	if name == program.PushAgentName {
		return "trusted"
	}
	if c, _ := program.CertificateByName(name); c.Usage == program.UsageClient {
		return "valid"
	}
	return "served"
}
