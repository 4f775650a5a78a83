// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"net/netip"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// orderMarker is a line in the policy of a host whose PKI roles had the file's first names when omen last
// wrote that policy. Earlier releases ignored the order of names, so without the marker, another first
// name need not be a new edit. OpenBao stores this text, so it must not be reworded.
const orderMarker = "# the common names of this host follow the fleet file\n"

// commonNameCandidates returns the names of which omen-agent makes the first the common name.
func commonNameCandidates(names []string) []string {
	return lists.Filter(names, func(name string) bool {
		_, err := netip.ParseAddr(name)
		if err == nil || strings.Contains(name, "/") { // an address or a network
			return false
		}
		return name != "localhost" && len(name) <= 64
	})
}

func commonNameOf(names []string) string { return cmp.Or(commonNameCandidates(names)...) }

// planCommonName returns the order of names that a certificate's PKI role gets.
func (p *hostPlanner) planCommonName(step *Step, roles *rolePlan, cert fleet.Certificate, current []string) []string {
	from, to := commonNameOf(current), commonNameOf(cert.Names)
	if from == to || p.isNew {
		return cert.Names
	}
	isRequested := strings.Contains(p.observed.Policies[p.host.Name], orderMarker) || p.isNamed
	if !isRequested && lists.SameSet(commonNameCandidates(current), commonNameCandidates(cert.Names)) {
		roles.keepsOldOrder = true
		p.warnf(`%s: the common name for %s is %s, but the file lists %s first. To change it, run "%s"`, p.host.Name, cert.Name, from, to, termsafe.Command("omen", "apply", p.host.Name))
		return lists.Union([]string{from}, cert.Names...)
	}
	step.announce(aboutAccess, "%s: change the common name to %s", cert.Name, to)
	roles.changed = append(roles.changed, cert.Name)
	return cert.Names
}

// withOrderMarker adds the marker to the policy of a host for which the order of names matters.
func (roles *rolePlan) withOrderMarker(policy string) string {
	for _, names := range roles.names {
		if len(commonNameCandidates(names)) > 1 && !roles.keepsOldOrder {
			return strings.TrimSuffix(policy, "\n") + "\n" + orderMarker
		}
	}
	return policy
}
