// SPDX-License-Identifier: Apache-2.0

package main

import "funlab.casa/omen/internal/host/redisreload"

type reloadRedisCommand struct {
	Unit   string `arg:"" help:"Unit that runs Redis."`
	Folder string `arg:"" help:"Directory of the certificate."`
}

// Run makes Redis reload its certificate.
func (c *reloadRedisCommand) Run(inv *invocation) error {
	return redisreload.ReloadUnit(inv.ctx, c.Unit, c.Folder)
}
