// SPDX-License-Identifier: Apache-2.0

package main

import (
	"time"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

type baselineCommand struct {
	Promote promoteCommand `cmd:"" help:"Accept the current boot state of a host."`
}

type promoteCommand struct {
	Name     string       `arg:"" help:"Name of the host."`
	Role     string       `help:"Role of the auth method whose verdict to use, if there are several."`
	Baseline string       `help:"Baseline to add it to. Default: the role's baseline, or the host's own list."`
	For      durationFlag `help:"How long the baseline accepts it, such as 30d. Default: until it is removed."`
	Yes      bool         `short:"y" help:"Do not ask for confirmation."`
}

// Help returns the long description for "omen baseline promote --help".
func (*promoteCommand) Help() string {
	return `A baseline applies to all hosts that boot the same software. Earlier states stay accepted, so that a host can boot them again.`
}

// Run adds a host's most recent boot state to the accepted states.
func (c *promoteCommand) Run(s *session, bao *openbao.Client) error {
	p, boot := admin.Promote(bao, c.Name, admin.PromoteOptions{Role: c.Role, Baseline: c.Baseline, TTL: time.Duration(c.For)})
	if p.Err() == nil {
		termsafe.Fprintf(s.stderr, "Boot state of %s, as of %s:\n", c.Name, formatLocalTime(boot.At))
		printEach(s.stderr, "  %s\n", append(describeBootFindings(boot), describeBootChanges(boot)...))
	}
	return s.runPlan(p, c.Yes)
}
