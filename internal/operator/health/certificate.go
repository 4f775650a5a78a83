// SPDX-License-Identifier: Apache-2.0

package health

import (
	"slices"
	"strings"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/alarm"
)

// certificate returns the host's certificate with the given name, or nil if no PKI role allows it.
func (h *host) certificate(name string) *snapshot.Certificate {
	idx := slices.IndexFunc(h.Certificates, func(cert *snapshot.Certificate) bool { return cert.Name == name })
	if idx < 0 {
		return nil
	}
	return h.Certificates[idx]
}

// checkCertificates checks the certificate that the host has installed for each of its PKI roles.
func (c *checker) checkCertificates(h *host) {
	if h.joinDoc == nil && h.ReportsWithoutRoles() {
		c.add(Problem, StepSign, h.Name, "The host reports certificates, but has no PKI role that this token can see.").withCommand(applyCommand)
	}
	_, renewalFails := h.LastReport().Alarm("renewal")
	for _, cert := range h.Certificates {
		c.checkValidity(h, cert)
		if cert.MayBeValid() && cert.State == report.NotServed {
			c.addNotInUse(h, cert)
		}
		if renewalFails && cert.UninstalledSerial != "" {
			c.add(Problem, StepInstall, h.Name, "A newer certificate for %s was issued, but not installed.", cert.Name).withHostCommand(renewCommand)
		}
		if h.joinDoc != nil && cert.Installed != nil && h.isManaged(cert) {
			c.compareWithRole(h, cert)
		}
	}
}

// addNotInUse adds only a note if the host has a stopped service, and no service with a fault.
func (c *checker) addNotInUse(h *host, cert *snapshot.Certificate) {
	_, hasStopped := h.LastReport().Alarm("stopped")
	_, hasFault := h.LastReport().Alarm("served")
	if hasStopped && !hasFault {
		c.add(NotChecked, StepInstall, h.Name, "The certificate for %s on %s is not in use, because its service is not running.", cert.Name, h.Name).isNote = true
		return
	}
	c.add(Problem, StepInstall, h.Name, "The certificate for %s is not in use.", cert.Name).withHint(statusHint).withHostCommand(statusCommand)
}

func (c *checker) checkValidity(h *host, cert *snapshot.Certificate) {
	remaining := cert.NotAfter.Sub(c.Now)
	switch {
	case cert.Revoked:
		c.add(Problem, StepInstall, h.Name, "The installed certificate for %s is revoked.", cert.Name).
			withHint("The host replaces it at its next check-in, or you can renew now.").withHostCommand(renewCommand)
	case cert.Unrecorded:
		c.restoreEvidence = append(c.restoreEvidence, h)
		c.add(Problem, StepInstall, h.Name, "OpenBao has no record of the certificate for %s. Was OpenBao restored from a backup?", cert.Name).withCommand(applyCommand)
	case !cert.MayBeValid():
		c.add(Problem, StepInstall, h.Name, "%s has no valid certificate for the names in %s.", cert.Name, cert.Role).withCommand(applyCommand)
	case cert.NotAfter.IsZero(): // expiry unknown: no stored certificate and no role lifetime
	case remaining <= 0:
		c.add(Problem, StepInstall, h.Name, "The certificate for %s expired %s ago.", cert.Name, alarm.FormatDuration(-remaining)).withHostCommand(renewCommand)
	case remaining <= cert.Lifetime()/10:
		c.add(Problem, StepInstall, h.Name, "The certificate for %s expires in %s.", cert.Name, alarm.FormatDuration(remaining)).withHostCommand(renewCommand)
	}
}

// compareWithRole adds a warning if the names or the lifetime of an installed certificate differ
// from its PKI role.
func (c *checker) compareWithRole(h *host, cert *snapshot.Certificate) {
	wanted := lowerCase(cert.Names)
	installed := lowerCase(cert.Installed.Names)
	if missing := fleet.Subtract(wanted, installed...); len(missing) > 0 {
		c.add(Warning, StepInstall, h.Name, "The certificate for %s lacks %s, which %s lists.", cert.Name, strings.Join(missing, ", "), cert.Role).withCommand(applyCommand)
	}
	if extra := fleet.Subtract(installed, wanted...); len(extra) > 0 {
		c.add(Warning, StepInstall, h.Name, "The certificate for %s will lose %s at its next renewal, because %s no longer allows that.",
			cert.Name, strings.Join(extra, ", "), cert.Role).withCommand(applyCommand)
	}
	if lifetime := cert.PKIRole.MaxLifetime(); lifetime > 0 && fleet.IsLifetimeOutdated(cert.Installed.Lifetime, lifetime) {
		c.add(Warning, StepInstall, h.Name, "The certificate for %s is valid for %s, but the lifetime in %s is %s.",
			cert.Name, alarm.FormatDuration(cert.Installed.Lifetime), cert.Role, fleet.FormatLifetime(lifetime)).withHint(fleet.LifetimeHint).withCommand(applyCommand)
	}
}

func lowerCase(names []string) (lower []string) {
	for _, name := range names {
		lower = append(lower, strings.ToLower(name))
	}
	return lower
}
