// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termcolor"
	"funlab.casa/omen/internal/util/termsafe"
)

type pendingCommand struct{}

// Help returns the long description for "omen pending --help".
func (*pendingCommand) Help() string {
	return `Each listed machine has proved that it has a TPM, but its name is only its own suggestion. The list leaves
out the approval codes on purpose: read the code on the machine itself, then run "omen approve HOST".`
}

// Run lists the machines that are waiting for approval.
func (*pendingCommand) Run(s *session, bao *openbao.Client) error {
	return showResultOrError(s, bao, bao.Pending(""), printPendingMachines)
}

func printPendingMachines(w io.Writer, waiting []openbao.PendingMachine) {
	if len(waiting) == 0 {
		termsafe.Fprintf(w, "no machines are waiting for approval\n")
		return
	}
	if termcolor.IsTerminal(w) { // four columns do not fit
		termsafe.Fprintf(w, "SUGGESTED NAME\tMACHINE\n")
		for _, m := range waiting {
			termsafe.Fprintf(w, "%s\t%s, waiting since %s\n", cmp.Or(m.WantedName, "-"), m.Address, formatTimestamp(m.FirstSeen))
			termsafe.Fprintf(w, "\tTPM %s\n", describeTPM(m))
		}
		return
	}
	termsafe.Fprintf(w, "SUGGESTED NAME\tTPM\tADDRESS\tWAITING SINCE\n")
	for _, m := range waiting {
		termsafe.Fprintf(w, "%s\t%s\t%s\t%s\n", cmp.Or(m.WantedName, "-"), describeTPM(m), m.Address, formatTimestamp(m.FirstSeen))
	}
}

func describeTPM(m openbao.PendingMachine) string {
	return strings.Join(strings.Fields(m.Manufacturer+" "+m.Model+" ("+m.Class+")"), " ")
}

type denyCommand struct {
	Code string `arg:"" help:"Code shown on the machine."`
	Yes  bool   `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen deny --help".
func (*denyCommand) Help() string {
	return `The machine's TPM stays banned until you run "omen unban".`
}

// Run denies a machine that is waiting for approval, and bans its TPM.
func (c *denyCommand) Run(s *session) error {
	code, err := attest.ParseCode(c.Code)
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	bao := s.open(defaultFleetFile)
	plan, machine := admin.Deny(bao, code)
	if plan.Err() == nil {
		bao.Fail(s.confirm(c.Yes, fmt.Sprintf("Ban the TPM %s at %s (suggested name: %s)?", describeTPM(machine), machine.Address, cmp.Or(machine.WantedName, "none"))))
	}
	bao.Fail(plan.Execute())
	return showResultOrError(s, bao, machine, func(w io.Writer, _ openbao.PendingMachine) { printEach(w, "%s\n", stepDescriptions(plan)) })
}
