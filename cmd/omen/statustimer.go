// SPDX-License-Identifier: Apache-2.0

package main

import (
	"funlab.casa/omen/internal/operator/jobs"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/util/termsafe"
)

// recordHosts remembers that the fleet has hosts, and tells a later check that it had some.
func (s *session) recordHosts(state *snapshot.Snapshot) {
	if len(state.Hosts) == 0 {
		state.HadHosts = jobs.HadHosts()
		return
	}
	if err := jobs.RecordHosts(); err != nil {
		termsafe.Fprintf(s.stderr, "omen: cannot record that the fleet has hosts: %s\n", err)
	}
}

// isNewSite reports whether OpenBao is known never to have had a host. omen-setup starts the timer before "omen init".
func (c *statusCommand) isNewSite(s *session, state *snapshot.Snapshot) bool {
	if len(state.Hosts) > 0 || state.HadHosts || state.NotOpenBao {
		return false
	}
	return c.hasNoHostPolicy(s)
}

// hasNoHostPolicy reports whether OpenBao is known to have no host's policy. Those policies outlast the auth
// method, so they reveal a fleet that was applied and lost between two checks.
func (c *statusCommand) hasNoHostPolicy(s *session) bool {
	bao := s.connect(c.File) // the check's own client has stopped if the auth method is missing
	c.renewToken(bao)
	policies := bao.HostPolicies()
	return bao.Err() == nil && len(policies) == 0
}
