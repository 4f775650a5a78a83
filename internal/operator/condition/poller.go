// SPDX-License-Identifier: Apache-2.0

package condition

import (
	"fmt"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/lists"
)

// A former poller is a host that the fleet file no longer lists, but that still reports on Keylime, next to
// the file's own polling host. "omen apply" leaves an unlisted host unchanged, and OpenBao keeps whichever
// report came last. The states in OpenBao may therefore be those of a verifier that is no longer in use.
//
// The record of the last poll cannot identify a former poller, because it alternates between both hosts.

// PossibleFormerPollers returns those of the hosts that are former pollers if [MayPoll] accepts their
// policy. file may be nil.
func PossibleFormerPollers(file *fleet.Fleet, hosts []openbao.Host, now time.Time) []openbao.Host {
	if file == nil || file.Controller() == nil || len(file.HostsRunning("verifier")) > 1 {
		return nil // the file has no host that polls
	}
	isListed := map[string]bool{}
	for _, entry := range file.Hosts {
		isListed[entry.Name] = true
		isListed[entry.PreviousName] = true
	}
	return lists.Filter(hosts, func(h openbao.Host) bool {
		return !isListed[h.Name] && OfRecord(h) == "" && !IsSilent(h, now)
	})
}

// MayPoll reports whether the text of a host's policy allows it to report on Keylime.
func MayPoll(policy, authPath string) bool {
	rules, _ := openbao.ParseRules(policy) // a policy that cannot be parsed allows nothing
	rule := rules.Match(keylimestate.Path(authPath))
	return rule.Allows("update")
}

// DescribeFormerPoller returns the problem and its hint, which all commands print alike. Neither ends in a period.
func DescribeFormerPoller(host, file string) (problem, hint string) {
	problem = fmt.Sprintf("%s still reports on Keylime, but is not in %s, so the attestation states may come from its old verifier", host, file)
	hint = fmt.Sprintf(`Add an empty table [host.%s], and run "omen apply"`, host)
	return problem, hint
}
