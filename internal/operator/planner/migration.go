// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"

	"funlab.casa/omen/internal/operator/openbao"
)

// A Migration is a step that updates a policy or PKI role which an earlier release has written, and which
// otherwise matches the file. It does not count as a difference.
type Migration struct {
	Host string
	*Step
}

// The sentences of migrations. The plan prints each once, with the hosts in place of %s.
const (
	addsReportRule  = `"omen apply" updates the policy of %s to allow status reports`
	addsOrderMarker = `after the next "omen apply", reordering names changes the common name for %s`
	addsTTLMarker   = "applying this plan makes a ttl above 24h take effect for %s"
)

func (p *hostPlanner) migrate(sentence string, request openbao.Change) {
	step := &Step{Phase: Migrate, Sentence: sentence, Requests: []openbao.Change{request}}
	p.diff.Migrations = append(p.diff.Migrations, Migration{Host: p.host.Name, Step: step})
}

// MigratedHosts returns the hosts that have a migration, keyed by its sentence.
func (diff *Diff) MigratedHosts() map[string][]string {
	hosts := map[string][]string{}
	for _, m := range diff.Migrations {
		hosts[m.Sentence] = append(hosts[m.Sentence], m.Host)
	}
	for sentence, names := range hosts {
		hosts[sentence] = slices.Compact(names)
	}
	return hosts
}
