// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"io"
	"strings"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/util/termsafe"
)

type rollbackCommand struct {
	Certificate string `help:"Certificate to roll back. Default: Keylime's certificates, or the host's only certificate." placeholder:"NAME"`
}

// Run rolls back to the previous generation of certificates.
func (r *rollbackCommand) Run(inv *invocation, a *agent.Agent) error {
	defer a.WakeDaemon()
	stopProgress := inv.startProgress(a)
	result, err := a.Rollback(inv.ctx, r.Certificate)
	stopProgress()
	if err != nil {
		return err
	}
	return printResult(inv, result, printRollbackResult)
}

func printRollbackResult(w io.Writer, r *agent.RollbackResult) {
	termsafe.Fprintf(w, "generation\t%d\trolled back from %d\n", r.Generation, r.From)
	printInstalled(w, r.Certificates)
	termsafe.Fprintf(w, "applied to\t%s\n", formatList(r.Restarted))
	printUnverified(w, r.Unverified)
}

type uninstallCommand struct{}

// Run restores the host to its state before the first install. It prints the completed steps even
// if some steps failed.
func (*uninstallCommand) Run(inv *invocation, a *agent.Agent) error {
	result, uninstallErr := a.Uninstall(inv.ctx)
	if result == nil {
		return uninstallErr
	}
	if err := printResult(inv, result, printUninstallResult); err != nil {
		return err
	}
	return uninstallErr
}

// uninstallDescriptions explains the values of [install.Uninstalled.Folder].
var uninstallDescriptions = map[string]string{
	"folder":  "Removed Omen's certificates, and restored any files that they had replaced.",
	"nothing": "Removed Omen's certificates; there were no earlier ones to restore.",
	"left":    "Left the certificate directory in place, because omen-agent does not manage what is there now.",
	"removed": "Removed Omen's files.",
}

// describeUninstalled explains one entry of an uninstall's summary, which is either a value of
// [install.Uninstalled.Folder] or "PATH: VALUE".
func describeUninstalled(summary string) string {
	prefix := ""
	if i := strings.LastIndex(summary, ": "); i >= 0 {
		prefix, summary = summary[:i+len(": ")], summary[i+len(": "):]
	}
	if prefix != "" && summary == "removed" { // a root in the system trust store
		return prefix + summary
	}
	return prefix + cmp.Or(uninstallDescriptions[summary], summary)
}

func printUninstallResult(w io.Writer, result *install.Uninstalled) {
	for summary := range strings.SplitSeq(result.Folder, ", ") {
		termsafe.Fprintf(w, "%s\n", describeUninstalled(summary))
	}
	if len(result.Restarted) > 0 {
		termsafe.Fprintf(w, "applied to\t%s\n", formatList(result.Restarted))
	}
	if len(result.Stopped) > 0 {
		termsafe.Fprintf(w, "stopped\t%s\n", formatList(result.Stopped))
	}
	for _, warning := range result.Warnings {
		termsafe.Fprintf(w, "warning\t%s\n", warning)
	}
}
