// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

type pendingCommand struct{}

// Help returns the long description for "omen pending --help".
func (*pendingCommand) Help() string {
	return `Each of them has proven its TPM. The name is only a suggestion by the machine. To identify it, compare the code with
the one that the machine itself shows.`
}

// Run lists the machines that are waiting for approval.
func (*pendingCommand) Run(s *session, bao *openbao.Client) error {
	return showResultOrError(s, bao, bao.Pending(""), printPendingMachines)
}

func printPendingMachines(w io.Writer, waiting []openbao.PendingMachine) {
	if len(waiting) == 0 {
		termsafe.Fprintf(w, "no machine is waiting\n")
		return
	}
	termsafe.Fprintf(w, "CALLS ITSELF\tTPM\tFROM\tSINCE\n")
	for _, m := range waiting {
		termsafe.Fprintf(w, "%s\t%s\t%s\t%s\n", m.WantedName, describeTPM(m), m.Address, m.FirstSeen)
	}
}

func describeTPM(m openbao.PendingMachine) string {
	return strings.Join(strings.Fields(m.Manufacturer+" "+m.Model+" ("+m.Class+")"), " ")
}

type denyCommand struct {
	Code string `arg:"" help:"Code that the machine shows."`
	Yes  bool   `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen deny --help".
func (*denyCommand) Help() string {
	return `The machine's TPM is banned until you run omen release.`
}

// Run denies a machine that is waiting for approval, and bans its TPM.
func (c *denyCommand) Run(s *session) error {
	code, err := attest.ParseCode(c.Code)
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	bao := openbao.Open(s.ctx)
	plan, machine := admin.Deny(bao, code)
	if plan.Err() == nil {
		bao.Fail(s.confirm(c.Yes, fmt.Sprintf("%s, from %s, suggested name %s: ban it?", describeTPM(machine), machine.Address, machine.WantedName)))
	}
	bao.Fail(plan.Execute())
	return showResultOrError(s, bao, machine, func(w io.Writer, _ openbao.PendingMachine) { printEach(w, "%s\n", stepDescriptions(plan)) })
}
