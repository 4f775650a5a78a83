// SPDX-License-Identifier: Apache-2.0

package main

import (
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/snapshot"
)

type enableCommand struct {
	renewFlags `embed:""`
	Names      []string `arg:"" placeholder:"HOST" help:"Host names, or patterns such as 'web*'."`
	Yes        bool     `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen enable --help".
func (*enableCommand) Help() string {
	return `The host can log in again, and renews at once if omen can reach it over SSH. Revoked certificates stay revoked.

This also clears a violation of the host's Keylime policy, even if the host is active.`
}

// Run allows quarantined or disabled hosts to log in again.
func (c *enableCommand) Run(s *session, bao *openbao.Client) error {
	names := snapshot.ExpandPatterns(bao, c.Names)
	blocked := fleet.Filter(names, func(name string) bool { return bao.Child().Host(name).IsBlocked() })
	return c.runPlanAndRenew(s, admin.Enable(bao, names...), c.Yes, blocked)
}
