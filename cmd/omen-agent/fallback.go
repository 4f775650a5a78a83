// SPDX-License-Identifier: Apache-2.0

package main

import (
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
)

// newAgentForBoot is like newAgent, but uses the last valid configuration if agent.toml is invalid.
func (inv *invocation) newAgentForBoot() (*agent.Agent, error) {
	a, err := inv.newAgent()
	if err == nil || !config.HasFallback(inv.cli.Config) {
		return a, err
	}
	a, fallbackErr := inv.newAgentFrom(config.LastValidPath)
	if fallbackErr != nil {
		return nil, err
	}
	inv.log.Error("cannot use the configuration; using the last valid one", "error", err, "remedy", hintFor(err))
	return a, nil
}

// newAgentForUnsealing also tolerates damage to files that only a renewal needs, such as the CA files.
func (inv *invocation) newAgentForUnsealing() (*agent.Agent, error) {
	a, err := inv.newAgentForBoot()
	if err == nil || !config.HasFallback(inv.cli.Config) {
		return a, err
	}
	c, readErr := config.Read(config.LastValidPath)
	if readErr != nil {
		return nil, err
	}
	inv.log.Error("cannot use the configuration; unsealing the keys anyway", "error", err, "remedy", hintFor(err))
	a, _ = agent.NewReadOnly(c, "", inv.log) // unsealing fails by itself if it needs a damaged file
	return a, nil
}
