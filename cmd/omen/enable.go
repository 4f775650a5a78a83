// SPDX-License-Identifier: Apache-2.0

package main

import (
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
)

type enableCommand struct {
	renewFlags `embed:""`
	Names      []string `arg:"" placeholder:"HOST" help:"Host names, or patterns such as 'web*'."`
	Yes        bool     `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen enable --help".
func (*enableCommand) Help() string {
	return `The host can log in again, and renews at once if omen can reach it over SSH. Revoked certificates stay revoked.

This also clears the host's Keylime violation or failed attestation. To clear that of an active host, name
the host, because a pattern selects only hosts that cannot log in.`
}

// Run allows quarantined or disabled hosts to log in again.
func (c *enableCommand) Run(s *session, bao *openbao.Client) error {
	p, blocked := admin.Enable(bao, c.Names...)
	file, _ := s.readOptionalFleet(c.File) // runPlanAndRenew reports the error
	admin.WarnAboutMissingConditions(p, file, blocked)
	return c.runPlanAndRenew(s, p, c.Yes, blocked)
}
