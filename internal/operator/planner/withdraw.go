// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/issuer"
)

// withdraw plans a change that takes effect whatever the host answers.
func (d *HostDiff) withdraw(change openbao.Change, effects ...string) {
	d.Withdrawals = append(d.Withdrawals, change)
	d.Withdrawn = append(d.Withdrawn, effects...)
}

// withdrawNames plans to narrow a PKI role from the names in allowed to those that are also in keep. It
// returns the fields that it sets.
func (d *HostDiff) withdrawNames(role *pkirole.Role, allowed, keep []string) openbao.Fields {
	lost := lists.Subtract(allowed, keep...)
	if len(lost) == 0 {
		return nil
	}
	fields := fleet.NameFields(lists.Subtract(allowed, lost...))
	d.withdraw(openbao.Patch(role.Path(), fields), describeLostNames(role, lost)...)
	return fields
}

func describeLostNames(role *pkirole.Role, names []string) []string {
	if len(names) == 0 {
		return nil
	}
	return []string{"the PKI role " + role.Path() + " no longer signs " + strings.Join(names, ", ")}
}

// withdrawGrants plans to remove the lost grants from the host's present policy, and adds nothing to it.
func (c *comparison) withdrawGrants(d *HostDiff) {
	lost := lists.Subtract(d.oldGrants, d.newGrants...)
	if len(lost) == 0 {
		return
	}
	name := cmp.Or(d.PreviousName, d.Host)
	rules, _ := openbao.ParseRules(c.grantRules(name, lost...)) // generated rules always parse
	text, err := replaceManagedRules(c.observed.Policies[name], "", func(r openbao.Rule) bool { return slices.ContainsFunc(rules, r.Equal) })
	if err != nil {
		return // planPolicy reports it
	}
	var effects []string
	for _, e := range lost {
		effects = append(effects, "the host can no longer "+describeGrant(e))
	}
	d.withdraw(policyChange(name, text), effects...)
}

// policyChange writes a host's policy, or deletes it if it is empty.
func policyChange(host, text string) openbao.Change {
	path := openbao.PolicyPath(attest.HostPolicy(host))
	if text == "" {
		return openbao.Delete(path)
	}
	return openbao.Write(path, map[string]any{"policy": text})
}

// successorOf returns the certificate that takes over names of an unlisted certificate, and that the host
// does not use yet, as after a profile was renamed.
func (c *comparison) successorOf(h *fleet.Host, old program.Certificate, names []string) (fleet.Certificate, bool) {
	r := c.observed.Hosts[h.Name].LastReport()
	_, isConfigured := r.Find(old.Name)
	if !isConfigured || r.Document == "" || old.Keylime {
		return fleet.Certificate{}, false
	}
	for _, cert := range h.Certificates() {
		reported, _ := r.Find(cert.Name)
		sharesName := len(lists.Subtract(names, cert.Names...)) < len(names)
		isPending := reported.Serial == "" || reported.State == report.NotServed || condition.ObservedState(reported, r).IsFault()
		if isPending && sharesName && !cert.Keylime && cert.Usage == old.Usage {
			return cert, true
		}
	}
	return fleet.Certificate{}, false
}

// planRetirements plans to take away the roles of renamed profiles and of earlier CA mounts after the join.
func (c *comparison) planRetirements(d *HostDiff, h *fleet.Host, policy string) {
	if !c.options.Prune {
		return
	}
	for _, path := range d.replacedRoles {
		d.Retirements = append(d.Retirements, openbao.Delete(path))
	}
	rules, _ := openbao.ParseRules(pkiRoleRules(d.replacedRoles...)) // generated rules always parse
	pruned, err := replaceManagedRules(c.withoutEarlierMounts(h, policy), "", func(r openbao.Rule) bool { return slices.ContainsFunc(rules, r.Equal) })
	if err == nil && pruned != policy { // planPolicy reports an invalid policy
		d.Retirements = append(d.Retirements, policyChange(h.Name, d.withOrderMarker(pruned)))
	}
}

// A Handover is a name in a host's installed certificate that the file gives to another host.
type Handover struct {
	Name, To string
	Until    time.Time // the earliest time at which the host stops serving the name by itself
}

// planHandovers reads the installed certificates, because an earlier run may have changed the PKI roles.
func (c *comparison) planHandovers(d *HostDiff, r *report.Report) {
	if r == nil {
		return
	}
	for _, reported := range r.Certificates {
		installed := c.observed.InstalledCerts[reported.Serial]
		if installed == nil || c.observed.RevokedCerts[reported.Serial] {
			continue
		}
		until := installed.NotAfter
		if _, isRenewed := d.certificateNames[reported.Name]; isRenewed {
			until = c.nextRenewal(r, until)
		}
		cert, _ := program.CertificateByName(reported.Name)
		for _, claim := range fleet.Claims(cert.Usages(), condition.ContentOf(installed).Names) {
			if owner := c.claimOwners[claim]; owner != nil && owner.Name != d.Host {
				d.Handovers = lists.Union(d.Handovers, Handover{claim.Name, owner.Name, until})
			}
			if covered, found := c.coverage.Conflict(d.Host, claim.Name); found && covered.Host != "" {
				d.Handovers = lists.Union(d.Handovers, Handover{covered.Name, covered.Host, until})
			}
		}
	}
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
