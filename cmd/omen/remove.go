// SPDX-License-Identifier: Apache-2.0

package main

import (
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/snapshot"
)

type removeCommand struct {
	Names []string `arg:"" placeholder:"HOST" help:"Host names, or patterns such as 'web*'."`
	Yes   bool     `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen remove --help".
func (*removeCommand) Help() string {
	return `Deletes the host's PKI roles, policy, record and identity. Its TPM stays banned until you run "omen unban".
Remove the host from fleet.toml as well.

The host's certificates stay valid until they expire. To revoke them, run "omen quarantine HOST --revoke"
first.`
}

// Run removes hosts from OpenBao and bans their TPMs.
func (c *removeCommand) Run(s *session, bao *openbao.Client) error {
	return s.runPlan(admin.Remove(bao, snapshot.ExpandPatterns(bao, c.Names)...), c.Yes)
}
