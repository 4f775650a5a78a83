// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"net/netip"
	"slices"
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
		return err != nil && !strings.Contains(name, "/") && name != "localhost" && len(name) <= 64
	})
}

func commonNameOf(names []string) string { return cmp.Or(commonNameCandidates(names)...) }

// planCommonName returns the order of names that a certificate's PKI role gets.
func (c *comparison) planCommonName(d *HostDiff, cert fleet.Certificate, current []string) []string {
	from, to := commonNameOf(current), commonNameOf(cert.Names)
	if from == to || d.New {
		return cert.Names
	}
	isRequested := strings.Contains(c.observed.Policies[d.Host], orderMarker) || slices.Contains(c.options.NamedHosts, d.Host)
	if !isRequested && lists.SameSet(commonNameCandidates(current), commonNameCandidates(cert.Names)) {
		d.keepsOldOrder = true
		c.warnf(`%s: the common name for %s is %s, but the file lists %s first. To change it, run "%s"`, d.Host, cert.Name, from, to, termsafe.Command("omen", "apply", d.Host))
		return lists.Union([]string{from}, cert.Names...)
	}
	d.addDetail("%s: change the common name to %s", cert.Name, to)
	d.certsWithChangedNames = append(d.certsWithChangedNames, cert.Name)
	return cert.Names
}

// withOrderMarker adds the marker to the policy of a host for which the order of names matters.
func (d *HostDiff) withOrderMarker(policy string) string {
	for _, names := range d.certificateNames {
		if len(commonNameCandidates(names)) > 1 && !d.keepsOldOrder {
			return strings.TrimSuffix(policy, "\n") + "\n" + orderMarker
		}
	}
	return policy
}
