// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"

	"funlab.casa/omen/internal/operator/jobs"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/util/termsafe"
)

// errNewSite ends the timer's check without an alert, because omen-setup starts the timer before "omen init".
var errNewSite = errors.New("OpenBao has had no host yet, so the fleet check sends no alert")

// trackHosts tells the timer's check whether a fleet without hosts is new, or has lost them.
func (c *statusCommand) trackHosts(s *session, state *snapshot.Snapshot) error {
	switch {
	case len(state.Hosts) > 0:
		if err := jobs.RecordHosts(); err != nil {
			termsafe.Fprintf(s.stderr, "omen: cannot record that the fleet has hosts: %s\n", err)
		}
	case jobs.HadHosts():
		state.HadHosts = true
	case !state.NotOpenBao && c.hasNoHostPolicy(s):
		return errNewSite
	}
	return nil
}

// hasNoHostPolicy reports whether OpenBao is known to have no host's policy. Those policies outlast the auth
// method, so they reveal a fleet that was applied and lost between two checks.
func (c *statusCommand) hasNoHostPolicy(s *session) bool {
	bao := s.connect(c.File) // the check's own client has stopped if the auth method is missing
	c.renewToken(bao)
	policies := bao.HostPolicies()
	return bao.Err() == nil && len(policies) == 0
}
