// SPDX-License-Identifier: Apache-2.0

package health

import (
	"slices"
	"strings"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/alarm"
)

// certificate returns the certificate that a PKI role allows the host under this name, or nil.
func (h *host) certificate(name string) *admin.Certificate {
	at := slices.IndexFunc(h.Certificates, func(cert *admin.Certificate) bool { return cert.Name == name })
	if at < 0 {
		return nil
	}
	return h.Certificates[at]
}

// checkCertificates checks what the host has installed for each of its PKI roles.
func (c *checker) checkCertificates(h *host) {
	if h.joined == nil && h.ReportsWithoutRoles() {
		c.add(Problem, StepSign, h.Name, "The host reports certificates, but has no PKI role that this token can see.").run(applyCommand)
	}
	_, renewalFails := h.Reported().Alarm("renewal")
	for _, cert := range h.Certificates {
		c.checkValidity(h, cert)
		if cert.Live() && cert.State == report.NotServed {
			c.add(Problem, StepInstall, h.Name, "The certificate for %s is not served.", cert.Name).advise(statusAdvice).runOnHost(statusCommand)
		}
		if renewalFails && cert.NotInstalled != "" {
			c.add(Problem, StepInstall, h.Name, "A newer certificate for %s was issued, but not installed.", cert.Name).runOnHost(renewCommand)
		}
		if h.joined != nil && cert.Installed != nil && h.isManaged(cert) {
			c.compareWithRole(h, cert)
		}
	}
}

func (c *checker) checkValidity(h *host, cert *admin.Certificate) {
	left := cert.Ends.Sub(c.Now)
	switch {
	case cert.Unrecorded:
		c.restored = append(c.restored, h)
		c.add(Problem, StepInstall, h.Name, "OpenBao has no record of the certificate for %s. Was OpenBao restored from a backup?", cert.Name).run(applyCommand)
	case !cert.Live():
		c.add(Problem, StepInstall, h.Name, "%s has no valid certificate for the names in %s.", cert.Name, cert.Role).run(applyCommand)
	case cert.Ends.IsZero(): // OpenBao stores neither the certificate nor a lifetime
	case left <= 0:
		c.add(Problem, StepInstall, h.Name, "The certificate for %s expired %s ago.", cert.Name, alarm.Span(-left)).runOnHost(renewCommand)
	case left <= cert.Lifetime()/10:
		c.add(Problem, StepInstall, h.Name, "The certificate for %s expires in %s.", cert.Name, alarm.Span(left)).runOnHost(renewCommand)
	}
}

// compareWithRole finds an installed certificate whose names or lifetime are not those of its role.
func (c *checker) compareWithRole(h *host, cert *admin.Certificate) {
	wanted := lowerCase(cert.Names)
	installed := lowerCase(cert.Installed.Names)
	if lacks := fleet.Minus(wanted, installed...); len(lacks) > 0 {
		c.add(Warning, StepInstall, h.Name, "The certificate for %s lacks %s, which %s lists.", cert.Name, strings.Join(lacks, ", "), cert.Role).run(applyCommand)
	}
	if loses := fleet.Minus(installed, wanted...); len(loses) > 0 {
		c.add(Warning, StepInstall, h.Name, "The certificate for %s loses %s at its next renewal, because %s does not list that.",
			cert.Name, strings.Join(loses, ", "), cert.Role).run(applyCommand)
	}
	if lifetime := cert.PKIRole.Lifetime(); lifetime > 0 && fleet.LifetimeLags(cert.Installed.Lifetime, lifetime) {
		c.add(Warning, StepInstall, h.Name, "The certificate for %s lasts %s, but %s says %s.",
			cert.Name, alarm.Span(cert.Installed.Lifetime), cert.Role, fleet.Lifetime(lifetime)).advise(fleet.LifetimeRemedy).run(applyCommand)
	}
}

func lowerCase(names []string) (lower []string) {
	for _, name := range names {
		lower = append(lower, strings.ToLower(name))
	}
	return lower
}
