// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"io"
	"time"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

type releaseCommand struct {
	Who string `arg:"" optional:"" help:"TPM ID, or the name of the host that had the TPM. Default: list banned TPMs."`
	Yes bool   `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen release --help".
func (*releaseCommand) Help() string {
	return `A TPM is banned when its host is removed or gets another TPM, or when the machine is denied. After a release it can be
enrolled again. It does not get any access by that alone.`
}

// Run lifts the ban on a TPM. Without an argument, it lists the banned TPMs.
func (c *releaseCommand) Run(s *session, bao *openbao.Client) error {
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
	termsafe.Fprintf(w, "BANNED\tHOST\tWHY\tSINCE\n")
	for _, b := range bans {
		termsafe.Fprintf(w, "%s\t%s\t%s\t%s\n", b.Name, cmp.Or(b.Host, "-"), b.Reason, formatAgo(b.At, time.Now()))
	}
}
