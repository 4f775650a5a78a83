// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"slices"

	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/doctor"
	"funlab.casa/omen/internal/util/errhint"
)

type renewCommand struct {
	Certificate []string `help:"Only renew this certificate, and keep the others. Can be repeated." placeholder:"NAME"`
	TicketFile  string   `help:"Enrol this host with the wrapped ticket in this file, or - for standard input. The file is removed after use." placeholder:"FILE"`
}

// Run renews once.
func (r *renewCommand) Run(j *job, a *agent.Agent) (err error) {
	defer debug.SetGCPercent(debug.SetGCPercent(400)) // one renewal allocates a few MiB, and then the process ends
	if r.TicketFile != "" {
		if a.Ticket, err = agent.ReadTicketFile(r.TicketFile, os.Stdin); err != nil {
			return err
		}
	}
	var reasons []agent.Reason
	for _, name := range r.Certificate {
		reasons = append(reasons, agent.Reason{Cause: agent.CauseCommand, Certificate: name})
	}
	end := j.progress(a)
	outcome, err := a.Renew(j.ctx, reasons)
	if end(); err != nil {
		return locateUnit(j, a.Config(), err)
	}
	if warning := doctor.Unattended(j.ctx, a.Search()); warning != nil {
		j.log.Warn(warning.Reason)
	}
	if err := show(j, outcome, outcomeText); err != nil {
		return err
	}
	return outcome.Outdated()
}

// locateUnit adds to an error about a missing unit which line names it. That is added as text, so
// that the exit code stays the one of the step that failed.
func locateUnit(j *job, c *config.Config, err error) error {
	if !errors.Is(err, service.ErrNotFound) {
		return err
	}
	if fault, missing := errors.AsType[*config.Error](agent.CheckUnits(j.ctx, c)); missing {
		return errhint.Errorf(fault.Hint, "%w; %s", err, fault.Error())
	}
	return err
}

// doing says in words what is done in a step.
var doing = map[agent.Step]string{
	agent.StepTPM:       "reading the TPM",
	agent.StepKey:       "creating keys",
	agent.StepChallenge: "requesting a challenge",
	agent.StepLogin:     "logging in",
	agent.StepSign:      "requesting certificates",
	agent.StepCheck:     "checking the certificates",
	agent.StepInstall:   "installing",
	agent.StepReload:    "restarting services",
	agent.StepProbe:     "checking what services present",
}

// progress shows the steps of an agent's work: on a terminal as one line that
// changes, else as a line of the log for each step that is new. The function that is
// returned takes the line away.
func (j *job) progress(a *agent.Agent) (end func()) {
	if j.bottom == nil {
		a.Progress = j.logSteps()
		return func() {}
	}
	a.Progress = func(step agent.Step) {
		all := agent.Steps()
		j.bottom.show(fmt.Sprintf("%d/%d %s: %s…", slices.Index(all, step)+1, len(all), step, doing[step]))
	}
	return func() { j.bottom.show("") }
}

func (j *job) logSteps() func(agent.Step) {
	var said []agent.Step
	return func(step agent.Step) {
		if !slices.Contains(said, step) {
			said = append(said, step)
			j.log.Info(doing[step], "step", string(step))
		}
	}
}
