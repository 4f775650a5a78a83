// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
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
func (*uninstallCommand) Run(inv *invocation) error {
	a, err := inv.newAgent()
	if err != nil {
		return explainIfNeverJoined(inv.cli.Config, err)
	}
	result, uninstallErr := a.Uninstall(inv.ctx)
	if result == nil {
		return uninstallErr
	}
	if err := printResult(inv, result, printUninstallResult); err != nil {
		return err
	}
	return uninstallErr
}

// explainIfNeverJoined rewords an error from loading agent.toml if the host has nothing to uninstall, as after
// a refused first join. The usual hint would ask the operator to complete agent.toml.
func explainIfNeverJoined(configPath string, err error) error {
	configErr, isConfigErr := errors.AsType[*config.Error](err)
	if !isConfigErr || !namesNoServer(configPath) {
		return err
	}
	// The host may have lost its agent.toml after an installation.
	if _, statErr := os.Stat(config.LastValidPath); !errors.Is(statErr, fs.ErrNotExist) {
		return err
	}
	if sets, setsErr := new(install.Installer).Sets(); setsErr != nil || len(sets) > 0 {
		return err
	}
	configErr.Hint = "there is nothing to undo on this host"
	return fmt.Errorf("%w, because this host has not joined: %w", install.ErrNotInstalled, configErr)
}

// namesNoServer reports whether agent.toml is missing, or has no address of OpenBao.
func namesNoServer(configPath string) bool {
	c, err := config.Read(configPath)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	return len(c.OpenBao.Addresses) == 0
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
