// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/operator/jobs"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/util/termcolor"
	"funlab.casa/omen/internal/util/termsafe"
)

type statusCommand struct {
	File  string `short:"f" placeholder:"FILE" help:"Fleet file, used to find hosts, names and secrets that are missing from OpenBao. Default: fleet.toml, if it exists."`
	Quiet bool   `short:"q" help:"Print nothing if everything is healthy."`

	Alert      string `placeholder:"TARGET" help:"Unless everything is healthy, send an alert to a mail address, to the URL in url-file:FILE, or to a program, which gets the same variables as a host's alarm command."`
	RenewToken bool   `help:"Renew the token, so that a periodic token stays valid."`
}

// Help returns the long description for "omen status --help".
func (*statusCommand) Help() string {
	return `Checks everything that a renewal depends on: OpenBao's addresses and listener certificates, the plugin,
roles, policies, issuers, CRLs, secrets and each host's report. It changes nothing. Run it as root on each
OpenBao node to also check that node's plugin binary, auto-unseal, free disk space, backups and alerts.

The exit code is 0 if every host's next renewal is expected to succeed, and 4 if OpenBao is unreachable. It
is 10 if there is a problem or a warning, or if something could not be checked.`
}

// Run checks the health of the fleet.
func (c *statusCommand) Run(s *session) error {
	if c.Alert == "" {
		s.recordAlert(false)
	}
	finish := c.alertOnInterrupt(s)
	result, err := c.assess(s)
	if interruptErr := finish(); interruptErr != nil {
		return cmp.Or(err, interruptErr)
	}
	if err != nil {
		c.sendAlert(s, alarm.Critical, alertReason(err))
		return err
	}
	if result == nil {
		termsafe.Fprintf(s.stderr, "omen: OpenBao has had no host yet, so the fleet check sends no alert\n")
		return s.sendHeartbeat()
	}
	var heartbeatErr error
	if result.OK {
		heartbeatErr = s.sendHeartbeat()
	} else {
		var text strings.Builder
		printStatus(&text, result)
		c.sendAlert(s, alarm.Warning, text.String())
	}
	if result.OK && c.Quiet {
		s.fileNamespace = nil // suppresses the note about it
		return heartbeatErr
	}
	if err := showResult(s, result, printStatus); err != nil {
		return err
	}
	if heartbeatErr != nil {
		return heartbeatErr
	}
	return errorIfDifferent(!result.OK)
}

// assess returns no report for the timer's check of a new site.
func (c *statusCommand) assess(s *session) (*health.Report, error) {
	file, err := s.readOptionalFleet(c.File)
	if err != nil {
		return nil, err
	}
	bao := s.open(c.File)
	c.renewToken(bao)
	if !c.Quiet {
		defer s.showReadProgress(bao)()
	}
	state, err := snapshot.Read(bao, file)
	if err != nil {
		return nil, err
	}
	if jobs.IsStatusUnit() {
		s.recordHosts(state)
		if c.isNewSite(s, state) {
			return nil, nil
		}
	}
	state.Gaps.Value, state.Gaps.Err = jobs.FindGaps(s.ctx)
	state.Risks.Value, state.Risks.Err = jobs.FindRisks(s.ctx)
	return health.Assess(state, file), nil
}

func (c *statusCommand) renewToken(bao *openbao.Client) {
	if c.RenewToken {
		bao.RenewToken()
	}
}

// printStatus prints each distinct finding once, with all affected hosts, followed by a summary and
// the notes.
func printStatus(w io.Writer, r *health.Report) {
	printHealthFindings(w, r.Findings)
	switch {
	case r.Hosts == 0 && r.OK:
		termsafe.Fprintf(w, "%s It has no hosts yet.\n", termcolor.Paint(w, termcolor.Green, "OpenBao is healthy."))
	case r.Hosts > 0:
		summary := fmt.Sprintf("%d of %d hosts are healthy.", r.Healthy, r.Hosts)
		if r.Hosts == 1 {
			summary = fmt.Sprintf("%d of 1 host is healthy.", r.Healthy)
		}
		color := termcolor.Yellow
		if r.OK {
			color = termcolor.Green
		}
		termsafe.Fprintf(w, "%s\n", termcolor.Paint(w, color, summary))
	}
	if r.Boot.CouldUseSigned > 0 {
		termsafe.Fprintf(w, "note: No boot policy on %s, of which %d could use boot = \"signed\".\n", termsafe.Count(r.Boot.WithoutPolicy, "host"), r.Boot.CouldUseSigned)
	}
	printNotes(w, r.Findings)
}
