// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"crypto/x509"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

func (dc *driftCollector) compareCertificates(r *openbao.Report, roles *rolePlan) {
	names := roles.names
	for _, cert := range dc.host.Certificates() {
		reported, configured := r.Find(cert.Name)
		if !configured {
			drift := dc.addJoinDifference("%s has no certificate", cert.Name)
			drift.Condition = condition.ID{Code: condition.Missing, Name: cert.Name}
			continue
		}
		installed := dc.observed.InstalledCerts[reported.Serial]
		if installed != nil && !dc.isWithheld(cert.Name) {
			dc.compareContent(cert, condition.ContentOf(installed), names[cert.Name])
			dc.compareCommonName(cert.Name, installed, commonNameOf(names[cert.Name]))
		}
	}
	for _, reported := range r.Certificates {
		if _, allowed := names[reported.Name]; !allowed && !dc.isUnmanaged(reported.Name) {
			dc.addLeftoverDrift(reported, roles.successors[reported.Name])
		}
	}
}

// addLeftoverDrift records a certificate that the host may no longer request. Pruning removes it.
func (dc *driftCollector) addLeftoverDrift(reported report.Certificate, successor string) {
	if reported.Serial == "" && !dc.options.Prune {
		return
	}
	renewal := "but is no longer renewed"
	if successor != "" {
		renewal = "and is renewed until it is removed"
	}
	drift := dc.addDifference(removalHint(dc.host.Name, reported.Name), "the certificate for %s is still installed, %s", reported.Name, renewal)
	if !dc.options.Prune {
		return
	}
	dc.needsJoin = true
	dc.fixedByJoin = append(dc.fixedByJoin, drift)
	if _, isProfile := program.Find(reported.Name); isProfile { // verifier-client goes with verifier
		dc.removals = append(dc.removals, reported.Name)
	}
}

// isUnmanaged reports whether omen does not manage the named certificate of the host, because an
// operator created its PKI role or because it belongs to no program.
func (dc *driftCollector) isUnmanaged(name string) bool {
	cert, known := program.CertificateByName(name)
	if !known {
		return true
	}
	path := dc.observed.rolePath(fleet.Certificate{Certificate: cert, Host: dc.host.Name})
	if dc.observed.Roles[path] == nil || dc.observed.IsSiteRole[path] {
		return false
	}
	return !slices.Contains(dc.managedRoles[dc.host.Name], path)
}

// compareContent schedules a renewal if a certificate has different names or a different lifetime than it
// should, or if this plan changes its ttl.
func (dc *driftCollector) compareContent(cert fleet.Certificate, installed condition.Content, names []string) {
	const hint = "the host picks up the change at its next renewal. " + renewNowHint
	for _, found := range condition.OfContent(installed, condition.Content{Names: names, Lifetime: cert.TTL}) {
		switch list := strings.Join(found.Names, ", "); found.Code {
		case condition.NamesMissing:
			dc.addRenewalDrift(cert.Name, "the host picks up the change within an hour. "+renewNowHint, "%s is missing from the certificate for %s", list, cert.Name)
		case condition.NamesExtra:
			dc.addRenewalDrift(cert.Name, hint, "%s is still in the certificate for %s", list, cert.Name)
		default:
			dc.addRenewalDrift(cert.Name, hint+". "+condition.LifetimeHint, "the certificate for %s is valid for %s instead of %s",
				cert.Name, fleet.FormatLifetime(installed.Lifetime.Truncate(condition.LifetimeTolerance)), fleet.FormatLifetime(cert.TTL))
		}
	}
	if role := dc.observed.Roles[dc.observed.rolePath(cert)]; role != nil && role.MaxLifetime() != cert.TTL {
		dc.renewals = lists.Union(dc.renewals, cert.Name)
	}
}

func (dc *driftCollector) compareCommonName(certificate string, installed *x509.Certificate, wanted string) {
	if got := installed.Subject.CommonName; got != wanted && slices.Contains(installed.DNSNames, got) && !slices.Contains(dc.renewals, certificate) {
		dc.addRenewalDrift(certificate, "the host picks up the change at its next renewal. "+renewNowHint, "the common name for %s is still %s", certificate, got)
	}
}

// checkCertificate records the conditions of a certificate that the host reports.
func (dc *driftCollector) checkCertificate(record openbao.Host, reported report.Certificate) {
	facts, isListed := dc.certificateFacts(record, reported)
	for _, code := range condition.OfCertificate(facts, dc.observed.Time) {
		if drift := dc.addCertificateDrift(reported.Name, code, facts.Observed, isListed); drift != nil {
			drift.Condition = condition.ID{Code: code, Name: reported.Name}
		}
	}
}

// addCertificateDrift returns nil for a condition that is no drift.
func (dc *driftCollector) addCertificateDrift(name string, code condition.Code, state observed.State, isListed bool) *Drift {
	if dc.isWithheld(name) {
		return nil
	}
	switch code {
	case condition.Expired:
		return dc.addProblem(statusHint, "the certificate for %s has expired", name)
	case condition.NotServed:
		if state != observed.NotInUse {
			return dc.addProblem(statusHint, "the certificate for %s is %s", name, state.Label())
		}
		return dc.addProblem(statusHint, "%s is not using its certificate", name)
	case condition.Stopped:
		if dc.isRestricted {
			return nil // the restriction's hint covers the Keylime agent
		}
		return dc.addProblem("start the service when you need it", "%s is not using its certificate, because it is not running", name)
	default:
		if !isListed {
			return nil // the plan renews only the certificates in the file
		}
		return dc.addRenewableDrift(name, code)
	}
}

// addRenewableDrift returns nil for a condition that a renewal does not fix.
func (dc *driftCollector) addRenewableDrift(name string, code condition.Code) *Drift {
	switch code {
	case condition.Missing:
		drift := dc.addRenewalDrift(name, statusHint, "%s has no certificate", name)
		dc.fixedByJoin = append(dc.fixedByJoin, drift) // a join that was rolled back leaves such a report
		return drift
	case condition.Revoked:
		return dc.addRenewalDrift(name, "the host replaces it at its next check-in. "+renewNowHint, "the certificate for %s is revoked", name)
	case condition.Unrecorded:
		drift := dc.addRenewalDrift(name, `OpenBao cannot revoke it. To replace it, run "omen apply" again, or "omen-agent renew" on the host`, "OpenBao has no record of the certificate for %s", name)
		dc.needCommand()
		drift.unrecorded = true
		return drift
	default:
		return nil
	}
}

// certificateFacts also reports whether the host has joined, and the file lists the certificate.
func (dc *driftCollector) certificateFacts(record openbao.Host, reported report.Certificate) (facts condition.Certificate, isListed bool) {
	listed := lists.Filter(dc.host.Certificates(), func(c fleet.Certificate) bool { return c.Name == reported.Name })
	hasJoined := record.Report.Document != ""
	isListed = hasJoined && len(listed) > 0
	facts = condition.Certificate{Exists: reported.Serial != "", Revoked: dc.observed.RevokedCerts[reported.Serial], Lifetime: fleet.MaxTTL, State: reported.State}
	facts.Observed = condition.ObservedState(reported, record.LastReport())
	if isListed {
		facts.Lifetime = listed[0].TTL
	} else if hasJoined {
		facts.Lifetime = dc.host.TTL
	}
	if installed := dc.observed.InstalledCerts[reported.Serial]; installed != nil {
		facts.NotAfter = installed.NotAfter
		return facts, isListed
	}
	facts.NotAfter = condition.LatestExpiry(record, facts.Lifetime, dc.observed.Time)
	facts.Unrecorded = isListed && dc.isUnrecorded(record.Report, listed[0], reported.Serial)
	return facts, isListed
}

// removalHint explains how to remove a program from a host. The operator must first remove the
// certificate paths from the program's configuration, because the program would not start without
// those files.
func removalHint(host, profile string) string {
	finalStep := `run "` + termsafe.Command("omen", "apply", "--prune", "--force", host) + `". Without SSH, run the host's join command with --force --remove=` + profile
	return "remove the certificate from the service's own configuration. Then " + finalStep
}
