// SPDX-License-Identifier: Apache-2.0

package health

import (
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// compareWithFleetFile finds PKI roles whose names or lifetime differ from the fleet file. Once the
// host has renewed with such a role, the fleet file is the only record of the intended values.
func (c *checker) compareWithFleetFile(h *host) {
	entry := c.File.Find(h.Name)
	if entry == nil {
		return
	}
	if r := h.LastReport(); r != nil && condition.OfSettings(r, entry.Settings, condition.SettingsOptions{}).Differs {
		c.add(Warning, StepInstall, h.Name, "The host's settings differ from %s.", c.File.File).withCommand(runline.Apply())
	}
	for _, wanted := range entry.Certificates() {
		cert := h.Certificate(wanted.Name)
		if cert == nil {
			// If the host reports the certificate, checkRoles has already flagged the missing role.
			if _, reported := h.LastReport().Find(wanted.Name); !reported {
				c.add(Warning, StepSign, h.Name, "The host has no certificate for %s, which %s lists.", wanted.Name, c.File.File).withCommand(runline.Apply())
			}
			continue
		}
		missing := lists.Filter(wanted.Names, func(name string) bool { return !fleet.IsLoopback(name) && !cert.PKIRole.AllowsName(name) })
		if len(missing) > 0 {
			c.add(Warning, StepSign, h.Name, "The PKI role %s does not allow %s, which %s lists.", cert.Role, strings.Join(missing, ", "), c.File.File).withCommand(runline.Apply())
		}
		if cert.PKIRole.MaxLifetime() != wanted.TTL {
			c.add(Warning, StepSign, h.Name, "The PKI role %s does not have the ttl %s that %s sets.", cert.Role, fleet.FormatLifetime(wanted.TTL), c.File.File).withCommand(runline.Apply())
		}
	}
}

// checkMissingHosts finds hosts that have no record, although the fleet file lists them or their
// policy still exists. Such a host cannot log in, and appears nowhere else in OpenBao.
func (c *checker) checkMissingHosts() {
	enrolled := map[string]bool{}
	for _, h := range c.hosts {
		enrolled[h.Name] = true
	}
	expected := slices.Collect(maps.Keys(c.policies))
	if c.File != nil {
		for _, h := range c.File.Hosts {
			if !enrolled[h.PreviousName] {
				expected = append(expected, h.Name)
			}
		}
	}
	slices.Sort(expected)
	for _, name := range slices.Compact(expected) {
		switch entry := c.File.Find(name); {
		case enrolled[name]:
		case entry != nil:
			c.noteMissingRecord(entry)
		default:
			c.noteLeftoverPolicy(name)
		}
	}
}

// explainUnlistedHosts corrects the advice for hosts that the fleet file does not list. "omen apply" leaves
// such a host unchanged, and a host that is gone never checks in again.
func (c *checker) explainUnlistedHosts() {
	if c.File == nil {
		return
	}
	isListed := map[string]bool{}
	for _, h := range c.File.Hosts {
		isListed[h.Name] = true
		isListed[h.PreviousName] = true
	}
	for _, f := range c.findings {
		if f.Host == "" || isListed[f.Host] {
			continue
		}
		hint := c.File.File + " does not list this host. If the machine is gone, remove it: " + termsafe.Command("omen", "remove", f.Host)
		if f.Command == runline.Apply().String() {
			f.withHint(hint).withCommand(runline.ShowHost(f.Host))
		} else if f.isSilence {
			f.withHint(f.Hint + "\n" + hint)
		}
	}
}
