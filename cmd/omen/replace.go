// SPDX-License-Identifier: Apache-2.0

package main

import (
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
)

type replaceCommand struct {
	Name string `arg:"" help:"Name of the host."`
	TPM  string `arg:"" name:"tpm" help:"TPM ID of the new board (omen-agent identity), or the code that the machine shows while it waits for approval."`
	Yes  bool   `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen replace --help".
func (*replaceCommand) Help() string {
	return `The host keeps its name and permissions. Its old TPM is banned.`
}

// Run assigns a new TPM to a host and bans its old TPM.
func (c *replaceCommand) Run(s *session, bao *openbao.Client) error {
	return s.runPlan(admin.ReplaceTPM(bao, c.Name, c.TPM), c.Yes)
}
