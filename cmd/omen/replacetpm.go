// SPDX-License-Identifier: Apache-2.0

package main

import (
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
)

type replaceTPMCommand struct {
	renewFlags `embed:""`
	Name       string `arg:"" placeholder:"HOST" help:"Name of the host."`
	TPM        string `arg:"" name:"tpm" help:"ID of the new TPM, from \"omen-agent identity\". You can also give the code that the machine shows while it waits for approval."`
	Yes        bool   `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen replace-tpm --help".
func (*replaceTPMCommand) Help() string {
	return `The host keeps its name and permissions. Its old TPM is banned. If fleet.toml lists the host's tpm, update
it there too.`
}

// Run assigns a new TPM to a host and bans its old TPM.
func (c *replaceTPMCommand) Run(s *session, bao *openbao.Client) error {
	return c.runPlanAndRenew(s, admin.ReplaceTPM(bao, c.Name, c.TPM), c.Yes, []string{c.Name})
}
