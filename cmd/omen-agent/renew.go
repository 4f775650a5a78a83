// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/doctor"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/sitefile"
	"funlab.casa/omen/internal/util/termcolor"
	"funlab.casa/omen/internal/util/termsafe"
)

type renewCommand struct {
	Certificate []string `help:"Renew only this certificate. Can be repeated." placeholder:"NAME"`
	TicketFile  string   `help:"Enrol this host with the wrapped ticket in this file, or - for standard input. The file is deleted after use." placeholder:"FILE" xor:"ticket"`
	DryRun      bool     `help:"Test the renewal, but issue, install and restart nothing." xor:"ticket"`
}

// Run renews the certificates once and prints the result.
func (r *renewCommand) Run(inv *invocation, a *agent.Agent) (err error) {
	// Run the GC less often. One renewal allocates only a few MiB, and then the process exits.
	oldGCPercent := debug.SetGCPercent(400)
	defer debug.SetGCPercent(oldGCPercent)
	if r.TicketFile != "" {
		if a.Ticket, err = agent.ReadTicketFile(r.TicketFile, os.Stdin); err != nil {
			return err
		}
	}
	var reasons []agent.Reason
	for _, name := range r.Certificate {
		reasons = append(reasons, agent.Reason{Cause: agent.CauseCommand, Certificate: name})
	}
	if r.DryRun {
		return runDryRun(inv, a, reasons)
	}
	defer a.WakeDaemon()
	stopProgress := inv.startProgress(a)
	ctx, notes := sitefile.Collect(inv.ctx)
	outcome, err := a.Renew(ctx, reasons)
	stopProgress()
	if err != nil {
		return addUnitLocation(inv, a.Config(), err)
	}
	outcome.SiteFiles = notes.Lines
	if warning := doctor.AutoRenewalAlarm(inv.ctx, a.ConflictSearch()); warning != nil {
		inv.log.Warn(warning.Reason)
	}
	if err := printResult(inv, outcome, printOutcome); err != nil {
		return err
	}
	return outcome.CheckOutdated()
}

func runDryRun(inv *invocation, a *agent.Agent, reasons []agent.Reason) error {
	stopProgress := inv.startProgress(a)
	result, err := a.DryRun(inv.ctx, reasons)
	stopProgress()
	if err != nil {
		return addUnitLocation(inv, a.Config(), err)
	}
	return printResult(inv, result, printDryRunResult)
}

func printDryRunResult(w io.Writer, result *agent.DryRunResult) {
	if result.Host != "" {
		termsafe.Fprintf(w, "host\t%s\n", result.Host)
	}
	for _, c := range result.Certificates {
		termsafe.Fprintf(w, "would renew\t%s: %s (key %s)\n", c.Name, strings.Join(c.Names, ", "), describeKeyMode(c.KeyMode))
	}
	for _, s := range result.Services {
		termsafe.Fprintf(w, "would %s\t%s\n", s.Action, s.Service)
	}
	termsafe.Fprintf(w, "%s Nothing was issued, installed or restarted.\n", termcolor.Paint(w, termcolor.Green, "The dry run succeeded."))
}

// addUnitLocation extends an error about a missing unit with the configuration line that names the
// unit. The *config.Error is appended as text and not wrapped, because wrapping it would change the
// exit code.
func addUnitLocation(inv *invocation, c *config.Config, err error) error {
	if !errors.Is(err, service.ErrNotFound) {
		return err
	}
	if configErr, missing := errors.AsType[*config.Error](agent.CheckUnits(inv.ctx, c)); missing {
		return errhint.Errorf(configErr.Hint, "%w; %s", err, configErr.Error())
	}
	return err
}

// stepDescriptions holds the progress message for each renewal step.
var stepDescriptions = map[agent.Step]string{
	agent.StepTPM:       "reading the TPM",
	agent.StepKey:       "creating keys",
	agent.StepChallenge: "requesting a challenge",
	agent.StepLogin:     "logging in",
	agent.StepSign:      "requesting certificates",
	agent.StepCheck:     "checking the certificates",
	agent.StepInstall:   "installing",
	agent.StepReload:    "restarting services",
	agent.StepProbe:     "checking that services use the certificates",
}

// startProgress displays the agent's progress. On a terminal, it updates a single status line.
// Otherwise it logs each step once. The returned function clears the status line.
func (inv *invocation) startProgress(a *agent.Agent) (stopProgress func()) {
	if inv.statusLine == nil {
		a.Progress = inv.newStepLogger()
		return func() {}
	}
	a.Progress = func(step agent.Step) {
		steps := agent.Steps()
		inv.statusLine.set(fmt.Sprintf("%d/%d %s: %s…", slices.Index(steps, step)+1, len(steps), step, stepDescriptions[step]))
	}
	return func() { inv.statusLine.set("") }
}

func (inv *invocation) newStepLogger() func(agent.Step) {
	var loggedSteps []agent.Step
	return func(step agent.Step) {
		if !slices.Contains(loggedSteps, step) {
			loggedSteps = append(loggedSteps, step)
			inv.log.Info(stepDescriptions[step], "step", string(step))
		}
	}
}
