// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/util/termsafe"
)

type rollbackCommand struct {
	Certificate string `help:"Roll back this certificate. Default: those of Keylime, or the only one." placeholder:"NAME"`
}

// Run rolls back to the previous generation of certificates.
func (r *rollbackCommand) Run(inv *invocation, a *agent.Agent) error {
	stopProgress := inv.startProgress(a)
	result, err := a.Rollback(inv.ctx, r.Certificate)
	stopProgress()
	if err != nil {
		return err
	}
	return printResult(inv, result, printRollbackResult)
}

func printRollbackResult(w io.Writer, r *agent.RollbackResult) {
	termsafe.Fprintf(w, "generation\t%d\tback from %d\n", r.Generation, r.From)
	for _, c := range r.Certificates {
		termsafe.Fprintf(w, "certificate\t%s\tserial %s\tuntil %s\n", c.Name, c.Serial, formatTime(c.NotAfter))
	}
	termsafe.Fprintf(w, "restarted\t%s\n", formatList(r.Restarted))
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

func printUninstallResult(w io.Writer, result *install.Uninstalled) {
	termsafe.Fprintf(w, "folder\t%s\n", result.Folder)
	termsafe.Fprintf(w, "restarted\t%s\n", formatList(result.Restarted))
	if len(result.Stopped) > 0 {
		termsafe.Fprintf(w, "stopped\t%s\n", formatList(result.Stopped))
	}
	for _, warning := range result.Warnings {
		termsafe.Fprintf(w, "warning\t%s\n", warning)
	}
}
