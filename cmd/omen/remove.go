// SPDX-License-Identifier: Apache-2.0

package main

import (
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
)

type removeCommand struct {
	Names []string `arg:"" help:"Hosts, or patterns such as web*."`
	Yes   bool     `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen remove --help".
func (*removeCommand) Help() string {
	return `This removes its PKI roles, policy, record and identity, and bans its TPM until you run omen release. Its certificates
remain valid until they expire. To revoke them, run omen quarantine NAME --revoke first. Also remove the host from fleet.toml.`
}

// Run removes hosts from OpenBao and bans their TPMs.
func (c *removeCommand) Run(s *session, bao *openbao.Client) error {
	return s.runPlan(admin.Remove(bao, admin.ExpandPatterns(bao, c.Names)...), c.Yes)
}
