// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"time"

	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/issuer"
)

// A Handover is a name in a host's installed certificate that the file gives to another host.
type Handover struct {
	Name, To string
	Until    time.Time // the earliest time at which the host stops serving the name by itself
}

// handovers reads the installed certificates, because an earlier run may have changed the PKI roles.
func (p *hostPlanner) handovers(roles *rolePlan) (handovers []Handover) {
	r := p.record.LastReport()
	if r == nil {
		return nil
	}
	for _, reported := range r.Certificates {
		installed := p.observed.InstalledCerts[reported.Serial]
		if installed == nil || p.observed.RevokedCerts[reported.Serial] {
			continue
		}
		until := installed.NotAfter
		if _, isRenewed := roles.names[reported.Name]; isRenewed {
			until = p.nextRenewal(r, until)
		}
		cert, _ := program.CertificateByName(reported.Name)
		for _, claim := range fleet.Claims(cert.Usages(), condition.ContentOf(installed).Names) {
			if owner := p.claimOwners[claim]; owner != nil && owner.Name != p.host.Name {
				handovers = lists.Union(handovers, Handover{claim.Name, owner.Name, until})
			}
			if covered, found := p.coverage.Conflict(p.host.Name, claim.Name); found && covered.Host != "" {
				handovers = lists.Union(handovers, Handover{covered.Name, covered.Host, until})
			}
		}
	}
	return handovers
}

// nextRenewal returns when the first of a host's certificates is due, which renews all of them.
func (c *comparison) nextRenewal(r *report.Report, latest time.Time) time.Time {
	times := []time.Time{latest}
	for _, reported := range r.Certificates {
		if cert := c.observed.InstalledCerts[reported.Serial]; cert != nil {
			times = append(times, issuer.RenewAt(cert.NotBefore, cert.NotAfter).Add(-issuer.RenewalJitter(cert.NotBefore, cert.NotAfter, reported.Serial)))
		}
	}
	return slices.MinFunc(times, time.Time.Compare)
}
