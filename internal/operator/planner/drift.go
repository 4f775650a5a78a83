// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"crypto/x509"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
)

// Hints that several kinds of drift share. They do not name the host, so that hosts with the same
// drift can be listed together.
const (
	statusHint   = `for details, run "omen-agent status" on the host`
	renewNowHint = `To renew now, run "omen-agent renew" on the host`
	plannedHint  = `"omen apply" fixes this`
)

// Drift describes one way in which a host differs from the fleet file, according to its record in
// OpenBao or its own report.
type Drift struct {
	Host    string `json:"host"`
	Problem string `json:"problem"`
	Hint    string `json:"remedy"`
	// Differs is true if the host's programs, names, addresses or CAs differ from the file, and
	// false for problems such as an expired certificate.
	Differs bool `json:"differs"`

	JoinArgs []string `json:"-"` // arguments of the join command, if joining fixes the drift

	// NeedsTrustRoot is true if only [Options.TrustRoots] can fix the drift.
	NeedsTrustRoot bool `json:"-"`

	// Planned is true if applying the plan fixes the drift, so the operator has nothing to do.
	Planned bool `json:"-"`

	// Persists is true if the drift keeps a part of the file from taking effect, so the plan must show it.
	Persists bool `json:"-"`

	// Waiting is true if the drift is expected, and ends by itself.
	Waiting bool `json:"-"`

	// Condition is set if "omen status" has a finding for the same condition.
	Condition condition.ID `json:"-"`

	unrecorded bool // whether OpenBao has no record of the host's certificate
}

// markPlanned records that the plan fixes the drift, and drops the instructions for fixing it by
// hand.
func (drift *Drift) markPlanned() {
	drift.Planned = true
	drift.Hint = plannedHint
}

// driftCollector records the drift of one host, and the actions that would fix it.
type driftCollector struct {
	*comparison
	host        *fleet.Host
	joinArgs    []string // arguments of the host's join command
	negatedArgs []string // those of joinArgs that remove a setting
	needsJoin   bool     // whether the host has to join again
	removals    []string // profiles to remove from the host
	renewals    []string // certificates that no longer match their PKI roles

	fixedByJoin    []*Drift // drifts that go away when the host joins
	fixedByRenewal []*Drift // drifts that go away when the certificates in renewals are renewed

	// needsTrustRoot is true if the host has retired the root that OpenBao issues from. omen must
	// not connect to the host until the operator passes that root to --trust-root.
	needsTrustRoot bool

	isRestricted bool // see staysRestricted
}

// collectDrift compares a host's report with the file. It checks certificates against the names
// that the host's PKI roles will allow after the plan is applied.
func (p *hostPlanner) collectDrift(roles *rolePlan, grants grantPlan) *driftCollector {
	negated := p.argsToNegate(p.host, p.record.LastReport(), grants)
	dc := &driftCollector{comparison: p.comparison, host: p.host, negatedArgs: negated, joinArgs: append(p.host.JoinArgs(), negated...)}
	dc.isRestricted = p.staysRestricted()
	if dc.isRestricted && !p.record.IsBlocked() {
		dc.addRestrictionDrift(p.observed.Keylime.ForHost(p.name, hasKeylimeAgent))
	}
	if condition.NeedsAssessment(p.record, p.observed.Time) {
		p.diff.Suspect = append(p.diff.Suspect, p.record)
	}
	switch condition.OfRecord(p.record) {
	case condition.Blocked:
		p.diff.Blocked = append(p.diff.Blocked, p.host.Name)
		dc.addProblem("to see when and why, run: "+termsafe.Command("omen", "host", p.host.Name), "the host is %s", p.record.State)
	case condition.NeverLoggedIn:
		drift := dc.addJoinProblem("the host has not joined yet")
		drift.Waiting = condition.IsJoining(p.record, p.observed.Time)
	case condition.Unreported:
		p.diff.Unreported = append(p.diff.Unreported, p.host.Name)
		dc.compareSettings(new(report.Report))
		if len(p.host.Extras()) > 0 {
			dc.addJoinDifference("the host has not confirmed the settings %s", strings.Join(program.FormatExtras(p.host.Extras()), " "))
		}
	default:
		if p.record.Report.Document != "" { // skip hosts whose agent.toml was written by hand
			dc.compareRoots(&p.record.Report.Report)
			if dc.needsTrustRoot {
				dc.needCommand()
				return dc // no other drift can be fixed until the root is trusted
			}
			dc.compareDocument(&p.record.Report.Report)
			dc.compareCertificates(p.record.Report, roles)
		}
		dc.compareSettings(&p.record.Report.Report)
		dc.compareExtras(&p.record.Report.Report, negated)
		for _, reported := range p.record.Report.Certificates {
			dc.checkCertificate(p.record, reported)
		}
	}
	if dc.isRestricted || p.record.IsBlocked() {
		dc.compareSecrets(nil) // the host cannot fetch secrets, so only missing values matter
	} else {
		dc.compareSecrets(p.record.LastReport())
	}
	return dc
}

// needCommand records that no wait can end one of the host's drifts.
func (dc *driftCollector) needCommand() {
	dc.diff.NeedCommand = lists.Union(dc.diff.NeedCommand, dc.host.Name)
	dc.diff.certainlyNeedCommand = append(dc.diff.certainlyNeedCommand, dc.host.Name)
}

// addProblem records a drift of a host that matches the file, such as an expired certificate.
func (dc *driftCollector) addProblem(hint, format string, args ...any) *Drift {
	drift := &Drift{Host: dc.host.Name, Problem: fmt.Sprintf(format, args...), Hint: hint}
	dc.diff.Drifts = append(dc.diff.Drifts, drift)
	return drift
}

// addDifference records that the host differs from the file.
func (dc *driftCollector) addDifference(hint, format string, args ...any) *Drift {
	drift := dc.addProblem(hint, format, args...)
	drift.Differs = true
	return drift
}

// addJoinProblem records a problem that a join fixes.
func (dc *driftCollector) addJoinProblem(format string, args ...any) *Drift {
	drift := dc.addProblem(joinHint(dc.joinArgs), format, args...)
	drift.JoinArgs = dc.joinArgs
	dc.fixedByJoin = append(dc.fixedByJoin, drift)
	return drift
}

// addJoinDifference records a difference from the file, for which the host has to join again.
func (dc *driftCollector) addJoinDifference(format string, args ...any) *Drift {
	dc.needsJoin = true
	drift := dc.addJoinProblem(format, args...)
	drift.Differs = true
	return drift
}

// addRenewalDrift records a drift that renewing the named certificate fixes.
func (dc *driftCollector) addRenewalDrift(certificate, hint, format string, args ...any) *Drift {
	dc.renewals = lists.Union(dc.renewals, certificate)
	drift := dc.addDifference(hint, format, args...)
	dc.fixedByRenewal = append(dc.fixedByRenewal, drift)
	return drift
}

// markPlannedDrifts marks the drifts that the join or the renewals of a visit will fix.
func (dc *driftCollector) markPlannedDrifts(v visit) {
	if v.joins {
		for _, drift := range dc.fixedByJoin {
			drift.markPlanned()
		}
	}
	if len(v.renewals) > 0 {
		for _, drift := range dc.fixedByRenewal {
			drift.markPlanned()
		}
	}
}

// compareDocument records a drift if the host joined with an outdated join document. It ignores
// root changes that the host picks up by itself. It also ignores changes to the CA for Keylime
// clients if the host has no Keylime certificate.
func (dc *driftCollector) compareDocument(r *report.Report) {
	if r.Document == dc.observed.Digest {
		return
	}
	if previous := dc.observed.Documents[r.Document]; previous != nil {
		adjusted := *previous
		current := dc.observed.Document
		if followsRotation(r, &adjusted.PKI, &current.PKI) {
			adjusted.PKI = current.PKI
		}
		if followsRotation(r, adjusted.KeylimeClients, current.KeylimeClients) || !slices.ContainsFunc(dc.host.Certificates(), func(c fleet.Certificate) bool { return c.Keylime }) {
			adjusted.KeylimeClients = current.KeylimeClients
		}
		if reflect.DeepEqual(adjusted, current) {
			return
		}
		conditions := condition.OfListenerCAs(previous, &current)
		for _, found := range conditions {
			problem := "is not trusted yet"
			if found.Code == condition.ListenerCAExtra {
				problem = "was withdrawn, but is still trusted"
			}
			dc.addJoinDifference("the listener CA %q (SHA-256 %s) %s", found.CA.Subject.CommonName, x509util.Fingerprint(found.CA), problem)
		}
		if len(conditions) > 0 {
			return
		}
	}
	dc.addJoinDifference("the host has outdated addresses or CAs for OpenBao")
}

// followsRotation reports whether a host can pick up the mount's current roots without joining again.
func followsRotation(r *report.Report, previous, current *joindoc.Mount) bool {
	trusted := slices.Concat(r.Roots, r.SystemRoots)
	switch {
	case previous == nil, current == nil:
		return false
	case previous.Path != current.Path:
		return false
	case len(trusted) == 0: // the host uses no roots at all
		return true
	}
	return slices.ContainsFunc(current.Roots(), func(root *x509.Certificate) bool { return slices.Contains(trusted, report.Digest(root.Raw)) })
}
