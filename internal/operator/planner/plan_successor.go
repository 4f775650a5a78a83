// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/wildcard"
)

// isBeingAdded reports whether the host lacks a certificate, or may have got it in an apply that has failed.
func (p *hostPlanner) isBeingAdded(cert fleet.Certificate) bool {
	return p.isUninstalled(cert) || strings.HasPrefix(p.observed.Policies[p.host.Name], joiningMarker)
}

// repairs returns the certificates of failed services. Renewing them corrects the owners of their keys, and
// starts the services. On a host that the operator has not named, omen repairs only successors.
func (p *hostPlanner) repairs(roles *rolePlan) (certificates []string) {
	r := p.record.LastReport()
	for _, cert := range p.host.Certificates() {
		reported, _ := r.Find(cert.Name)
		if !condition.ObservedState(reported, r).HasFailed() {
			continue
		}
		if p.isNamed || slices.Contains(roles.newSuccessors, cert.Name) {
			certificates = append(certificates, cert.Name)
		}
	}
	return certificates
}

// warnAboutMovedNames warns about each name in allowed that the file takes from one certificate, and gives to
// another certificate of the same host. Omen cannot move the name's site to the other files.
func (c *comparison) warnAboutMovedNames(h *fleet.Host, from fleet.Certificate, allowed []string) {
	if from.Keylime || from.Usage == program.UsageClient {
		return
	}
	for _, to := range h.Certificates() {
		if to.Keylime || to.Usage == program.UsageClient {
			continue
		}
		for _, name := range lists.Union(allowed, to.Names...) {
			if coversName(allowed, name) && coversName(to.Names, name) && !coversName(from.Names, name) {
				c.warnf("%s: %s moves from %s to %s. After --prune, clients reject that site unless it uses the files of %[4]s", h.Name, name, from.Name, to.Name)
			}
		}
	}
}

func coversName(names []string, name string) bool {
	return slices.Contains(names, name) || slices.Contains(names, wildcard.For(name))
}

// successorOf returns a listed certificate that has names of an unlisted certificate. The unlisted certificate
// can keep its PKI role for those names, because the host has them anyway. Only the host decides whether the
// unlisted certificate has to wait for a successor.
func (p *hostPlanner) successorOf(old program.Certificate, names []string) (fleet.Certificate, bool) {
	r := p.record.LastReport()
	_, isConfigured := r.Find(old.Name)
	if !isConfigured || r.Document == "" || old.Keylime {
		return fleet.Certificate{}, false
	}
	var candidates []fleet.Certificate
	var kept []string
	for _, cert := range p.host.Certificates() {
		covered := lists.Filter(names, func(name string) bool { return coversName(cert.Names, name) })
		if !cert.Keylime && cert.Usage == old.Usage && len(covered) > 0 {
			candidates = append(candidates, cert)
			kept = lists.Union(kept, covered...)
		}
	}
	i := slices.IndexFunc(candidates, p.isUninstalled)
	if i < 0 {
		i = slices.IndexFunc(candidates, p.isNotInUse)
	}
	switch {
	case len(candidates) == 0:
		return fleet.Certificate{}, false
	case i < 0 && !p.usesSSH() && !p.options.AfterApply: // no join would end the wait
		return fleet.Certificate{}, false
	}
	successor := candidates[max(i, 0)]
	successor.Names = lists.Union(successor.Names, kept...)
	return successor, true
}

func (p *hostPlanner) isUninstalled(cert fleet.Certificate) bool {
	reported, _ := p.record.LastReport().Find(cert.Name)
	return reported.Serial == ""
}

func (p *hostPlanner) isNotInUse(cert fleet.Certificate) bool {
	r := p.record.LastReport()
	reported, _ := r.Find(cert.Name)
	return reported.State == report.NotServed || condition.ObservedState(reported, r).IsFault()
}
