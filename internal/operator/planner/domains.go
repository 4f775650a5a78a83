// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"net/netip"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
)

// excludedNameHint returns the hint for a name that the CA of mount cannot sign.
func (c *comparison) excludedNameHint(mount, name string) string {
	const hint = "correct or remove the name"
	if mount != c.observed.PKI.Path || !needsDomain(name) {
		return hint
	}
	if c.neededDomains == nil {
		c.neededDomains = c.findNeededDomains()
	}
	return hint + ". If the name is right, create a CA that covers it, which requires every host to join again: " +
		openbao.NewCACommand(c.observed.AuthPath, openbao.NextMountName(mount), c.neededDomains)
}

// findNeededDomains returns the values of --domain for a CA that can sign all names in the fleet file.
func (c *comparison) findNeededDomains() (domains []string) {
	for _, h := range c.fleet.Hosts {
		for _, cert := range h.Certificates() {
			if c.observed.mountFor(cert.Certificate) != c.observed.PKI.Path {
				continue
			}
			for _, name := range lists.Filter(cert.Names, needsDomain) {
				domains = lists.Union(domains, c.domainOf(name))
			}
		}
	}
	return domains
}

// needsDomain reports whether a name is subject to --domain.
func needsDomain(name string) bool {
	_, err := netip.ParseAddr(name)
	return err != nil && !fleet.IsLoopback(name)
}

// domainOf returns the domain of the current CA that contains name, or else the name's parent domain.
// It returns the name itself instead of a top-level domain.
func (c *comparison) domainOf(name string) string {
	for _, ca := range c.observed.CAChains[c.observed.PKI.Path] {
		for _, permitted := range ca.PermittedDNSDomains {
			if domain := strings.TrimPrefix(permitted, "."); strings.HasSuffix("."+name, "."+domain) {
				return domain
			}
		}
	}
	if label, parent, _ := strings.Cut(name, "."); label == "*" || strings.Contains(parent, ".") {
		return parent
	}
	return name
}
