// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"context"
	"fmt"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
)

// startScript prints a line if it has changed anything.
const startScript = `[ -d /run/systemd/system ] || exit 0
systemctl is-active --quiet omen-agent.service && systemctl is-enabled --quiet omen-agent.service && exit 0
systemctl daemon-reload && systemctl enable --quiet --now omen-agent.service && echo started`

// StartAgent starts and enables omen-agent.service, and reports whether that was necessary.
func (c *Client) StartAgent(ctx context.Context, h *fleet.Host) (bool, error) {
	output, err := c.runnerFor(h).runScript(ctx, nil, startScript)
	return len(output) > 0, err
}

// IsAgentStopped reports whether omen-agent.service is stopped without having failed.
func (c *Client) IsAgentStopped(ctx context.Context, h *fleet.Host) (bool, error) {
	// is-active also fails for a stopped unit, so only missing output means that the state is unknown.
	output, err := c.runnerFor(h).runScript(ctx, nil, "! [ -d /run/systemd/system ] || systemctl is-active omen-agent.service | grep .")
	if err != nil {
		return false, fmt.Errorf("read the state of omen-agent.service: %w", err)
	}
	return strings.TrimSpace(string(output)) == "inactive", nil
}
