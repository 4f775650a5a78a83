// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"io"
	"time"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termcolor"
	"funlab.casa/omen/internal/util/termsafe"
)

type unbanCommand struct {
	Who string `arg:"" optional:"" placeholder:"TPM" help:"TPM ID, or the name of the host that had the TPM. Without it, the banned TPMs are listed."`
	Yes bool   `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen unban --help".
func (*unbanCommand) Help() string {
	return `A TPM is banned when you remove its host, replace it with another TPM, or deny the machine. Lifting the ban
lets you enrol the TPM again. It does not grant any access by itself.`
}

// Run lifts the ban on a TPM. Without an argument, it lists the banned TPMs.
func (c *unbanCommand) Run(s *session, bao *openbao.Client) error {
	if c.Who == "" {
		return showResultOrError(s, bao, bao.Bans(), printBans)
	}
	return s.runPlan(admin.ReleaseBans(bao, c.Who), c.Yes)
}

func printBans(w io.Writer, bans []*openbao.Ban) {
	if len(bans) == 0 {
		termsafe.Fprintf(w, "no TPM is banned\n")
		return
	}
	if termcolor.IsTerminal(w) { // a TPM ID leaves no room for other columns
		for _, b := range bans {
			termsafe.Fprintf(w, "%s\n  %s: %s %s\n", b.Name, cmp.Or(b.Host, "no host"), b.Reason, formatAgo(b.At, time.Now()))
		}
		return
	}
	termsafe.Fprintf(w, "BANNED TPM\tHOST\tREASON\tSINCE\n")
	for _, b := range bans {
		termsafe.Fprintf(w, "%s\t%s\t%s\t%s\n", b.Name, cmp.Or(b.Host, "-"), b.Reason, formatAgo(b.At, time.Now()))
	}
}
