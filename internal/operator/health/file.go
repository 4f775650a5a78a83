// SPDX-License-Identifier: Apache-2.0

package health

import (
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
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
		c.add(Warning, StepInstall, h.Name, "The host's settings differ from %s.", c.File.File).withCommand(applyCommand)
	}
	for _, wanted := range entry.Certificates() {
		cert := h.Certificate(wanted.Name)
		if cert == nil {
			// If the host reports the certificate, checkRoles has already flagged the missing role.
			if _, reported := h.LastReport().Find(wanted.Name); !reported {
				c.add(Warning, StepSign, h.Name, "The host has no certificate for %s, which %s lists.", wanted.Name, c.File.File).withCommand(applyCommand)
			}
			continue
		}
		missing := lists.Filter(wanted.Names, func(name string) bool { return !fleet.IsLoopback(name) && !cert.PKIRole.AllowsName(name) })
		if len(missing) > 0 {
			c.add(Warning, StepSign, h.Name, "The PKI role %s does not allow %s, which %s lists.", cert.Role, strings.Join(missing, ", "), c.File.File).withCommand(applyCommand)
		}
		if cert.PKIRole.MaxLifetime() != wanted.TTL {
			c.add(Warning, StepSign, h.Name, "The PKI role %s does not have the ttl %s that %s sets.", cert.Role, fleet.FormatLifetime(wanted.TTL), c.File.File).withCommand(applyCommand)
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
		switch {
		case enrolled[name]:
		case c.File.Find(name) != nil && slices.ContainsFunc(c.Bans, func(b *openbao.Ban) bool { return b.Host == name && b.Reason == "deleted" }):
			c.add(Problem, StepLogin, name, "%s was deleted, so its TPM is banned.", c.HostPath(name)).
				withHint("If you deleted it on purpose, remove the host from " + c.File.File + " instead.").withCommand(termsafe.Command("omen", "unban", name) + " && " + applyCommand)
		case c.File.Find(name) != nil:
			c.add(Problem, StepLogin, name, "%s does not exist, so the host cannot log in.", c.HostPath(name)).withCommand(applyCommand)
		default:
			c.add(Warning, StepLogin, name, "The policy %s exists, but %s does not.", attest.HostPolicy(name), c.HostPath(name)).
				withHint(`If the host is gone, delete its leftovers with "` + termsafe.Command("omen", "remove", name) + `". Otherwise, enrol it from the fleet file.`).withCommand(applyCommand)
		}
	}
}
