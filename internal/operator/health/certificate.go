// SPDX-License-Identifier: Apache-2.0

package health

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/alarm"
)

// checkCertificates checks the certificate that the host has installed for each of its PKI roles.
func (c *checker) checkCertificates(h *host) {
	if h.joinDoc == nil && h.ReportsWithoutRoles() {
		c.add(Problem, StepSign, h.Name, "The host reports certificates, but has no PKI role that this token can see.").withCommand(runline.Apply())
	}
	_, renewalFails := h.LastReport().Alarm(alarm.KindRenewal)
	var expired []*Finding
	for _, cert := range h.Certificates {
		if c.isLeftoverRole(h, cert) {
			c.add(NotChecked, StepSign, h.Name, `Neither the host nor %s uses the PKI role %s. "omen apply --prune" removes it.`, c.File.File, cert.Role).isNote = true
			continue
		}
		if h.IsWithheld(cert) {
			continue
		}
		codes := cert.Conditions(c.Time)
		for _, code := range codes {
			f := c.addCondition(h, cert, code)
			f.Condition = condition.ID{Code: code, Name: cert.Name}
			f.isRepeated = code == condition.NotServed && slices.Contains(codes, condition.Expired)
			if code == condition.Expired {
				expired = append(expired, f)
			}
			h.explainedAlarms = append(h.explainedAlarms, alarmByCondition[code])
		}
		if renewalFails && cert.UninstalledSerial != "" {
			c.add(Problem, StepInstall, h.Name, "A newer certificate for %s was issued, but not installed.", cert.Name).withHostCommand(runline.AgentRenew())
		}
		if h.joinDoc != nil && cert.Installed != nil && c.isManaged(h, cert) {
			c.compareWithRole(h, cert)
		}
	}
	mergeExpired(expired)
}

// mergeExpired lets the first finding about a host's expired certificates name the others.
func mergeExpired(findings []*Finding) {
	if len(findings) < 2 {
		return
	}
	var names []string
	for _, f := range findings[1:] {
		f.isRepeated = true
		names = append(names, f.Condition.Name)
	}
	findings[0].Message += " Also expired: " + strings.Join(names, ", ") + "."
}

// alarmByCondition holds the alarm that a host raises for a condition of its certificate.
var alarmByCondition = map[condition.Code]string{
	condition.Revoked: alarm.KindRevoked, condition.Missing: alarm.KindMissing, condition.NotServed: alarm.KindNotServed,
	condition.Expired: alarm.KindExpiry, condition.Expiring: alarm.KindExpiry,
}

// isLeftoverRole reports whether a PKI role is for a certificate that the host neither has nor should
// have, as after a failed change was reverted.
func (c *checker) isLeftoverRole(h *host, cert *snapshot.Certificate) bool {
	entry := c.File.Find(h.Name)
	_, isConfigured := h.LastReport().Find(cert.Name)
	if entry == nil || h.joinDoc == nil || isConfigured || !c.isManaged(h, cert) {
		return false
	}
	return !c.isListed(h, cert)
}

func (c *checker) addCondition(h *host, cert *snapshot.Certificate, code condition.Code) *Finding {
	remaining := cert.NotAfter.Sub(c.Time)
	switch code {
	case condition.Revoked:
		return c.add(Problem, StepInstall, h.Name, "The installed certificate for %s is revoked.", cert.Name).
			withHint("The host replaces it at its next check-in, or you can renew now.").withHostCommand(runline.AgentRenew())
	case condition.Unrecorded:
		c.restoreEvidence = append(c.restoreEvidence, h)
		return c.add(Problem, StepInstall, h.Name, "OpenBao has no record of the certificate for %s. Was OpenBao restored from a backup?", cert.Name).withCommand(runline.Apply())
	case condition.Missing:
		return c.add(Problem, StepInstall, h.Name, "%s has no valid certificate for the names in %s.", cert.Name, cert.Role).withCommand(runline.Apply())
	case condition.Expired:
		return c.add(Problem, StepInstall, h.Name, "The certificate for %s expired %s ago.", cert.Name, alarm.FormatDuration(-remaining)).withHostCommand(runline.AgentRenew())
	case condition.Expiring:
		return c.add(Problem, StepInstall, h.Name, "The certificate for %s expires in %s.", cert.Name, alarm.FormatDuration(remaining)).withHostCommand(runline.AgentRenew())
	case condition.Stopped:
		f := c.add(NotChecked, StepInstall, h.Name, "The certificate for %s is %s.", cert.Name, cert.Observed.Label())
		f.isNote = true
		return f
	default:
		return c.add(Problem, StepInstall, h.Name, "The certificate for %s is %s.", cert.Name, cert.Observed.Label()).withHint(statusHint).withHostCommand(runline.AgentStatus())
	}
}

// compareWithRole adds a warning if the names or the lifetime of an installed certificate differ
// from its PKI role.
func (c *checker) compareWithRole(h *host, cert *snapshot.Certificate) {
	wanted := condition.Content{Names: cert.Names, Lifetime: cert.PKIRole.MaxLifetime()}
	for _, found := range condition.OfContent(*cert.Installed, wanted) {
		switch names := strings.Join(found.Names, ", "); found.Code {
		case condition.NamesMissing:
			c.add(Warning, StepInstall, h.Name, "The certificate for %s lacks %s, which %s lists.", cert.Name, names, cert.Role).withCommand(runline.Apply())
		case condition.NamesExtra:
			c.add(Warning, StepInstall, h.Name, "The certificate for %s will lose %s at its next renewal, because %s no longer allows that.",
				cert.Name, names, cert.Role).withCommand(runline.Apply())
		default:
			c.add(Warning, StepInstall, h.Name, "The certificate for %s is valid for %s, but the lifetime in %s is %s.",
				cert.Name, alarm.FormatDuration(cert.Installed.Lifetime), cert.Role, fleet.FormatLifetime(wanted.Lifetime)).withHint(condition.LifetimeHint).withCommand(runline.Apply())
		}
	}
}
