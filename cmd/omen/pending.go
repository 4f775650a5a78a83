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

// Help is the longer text of omen pending --help.
func (*pendingCommand) Help() string {
	return `Each of them has proven its TPM. The name is only a suggestion by the machine. To identify it, compare the code with
the one that the machine itself shows.`
}

// Run lists the machines that wait for approval.
func (*pendingCommand) Run(j *job, bao *openbao.Client) error {
	return report(j, bao, bao.Pending(""), pendingText)
}

func pendingText(w io.Writer, all []openbao.Waiting) {
	if len(all) == 0 {
		termsafe.Fprintf(w, "no machine is waiting\n")
		return
	}
	termsafe.Fprintf(w, "CALLS ITSELF\tTPM\tFROM\tSINCE\n")
	for _, m := range all {
		termsafe.Fprintf(w, "%s\t%s\t%s\t%s\n", m.WantedName, tpmOf(m), m.Address, m.FirstSeen)
	}
}

func tpmOf(m openbao.Waiting) string {
	return strings.Join(strings.Fields(m.Manufacturer+" "+m.Model+" ("+m.Class+")"), " ")
}

type denyCommand struct {
	Code string `arg:"" help:"Code that the machine shows."`
	Yes  bool   `short:"y" help:"Do not ask for confirmation."`
}

// Help is the longer text of omen deny --help.
func (*denyCommand) Help() string {
	return `The machine's TPM is banned until you run omen release.`
}

// Run bans a waiting machine.
func (c *denyCommand) Run(j *job) error {
	code, err := attest.ParseCode(c.Code)
	if err != nil {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	bao := openbao.Open(j.ctx)
	p, machine := admin.Deny(bao, code)
	if p.Err() == nil {
		bao.Fail(j.agree(c.Yes, fmt.Sprintf("%s, from %s, suggested name %s: ban it?", tpmOf(machine), machine.Address, machine.WantedName)))
	}
	bao.Fail(p.Do())
	return report(j, bao, machine, func(w io.Writer, _ openbao.Waiting) { printEach(w, "%s\n", wordsOf(p)) })
}
