// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"cmp"
	"crypto/x509"
	"slices"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
)

// ForPlan reads only the sections that [fleet.Compare] needs for the given hosts. An unreadable section
// stops the client, because a plan that is built from partial facts must never run.
func ForPlan(bao *openbao.Client, hosts []*fleet.Host) *fleet.Observed {
	r := newReader(bao, nil, nil)
	r.Fleet.Value = bao.Fleet() // first, so that its revision is older than everything else
	if r.Fleet.Value.Digest == "" {
		bao.Failf(`run "omen init"`, "this OpenBao is not set up for hosts")
	}
	r.Hosts = Hosts(bao, HostQuery{})
	r.readDocuments()
	r.readKnownRoots()
	o := fleet.NewObserved(r.Fleet.Value)
	o.Time = r.Time
	o.Documents = r.Documents
	o.KnownRoots = r.KnownRoots
	listed := map[string]bool{}
	for _, h := range r.Hosts {
		o.Hosts[h.Name] = h.Host
		listed[h.Name] = true
	}
	boots := openbao.ParallelMap(hosts, func(h *fleet.Host) *openbao.BootVerdict { return lastBootToPlanWith(bao, o, h) })
	for i, boot := range boots {
		o.LastBoots[hosts[i].Name] = boot
		listed[hosts[i].Name] = true
		listed[hosts[i].PreviousName] = true
	}
	for _, mount := range o.Mounts() {
		o.CAChains[mount] = bao.Chain(mount, "default")
		if o.CAChains[mount] == nil {
			bao.Failf("create one with \"omen init\"", "%s has no CA", mount)
		}
	}
	for _, role := range bao.Roles(o.Mounts(), func(host string) bool { return listed[host] }) {
		o.Roles[role.Path()] = role
	}
	o.Policies = bao.HostPolicies()
	observeHostReports(bao, o, hosts)
	observeSecrets(bao, o, hosts)
	observeEKClasses(bao, o, hosts)
	observeKeylime(bao, o, hosts)
	return o
}

// observeSecrets checks which of the hosts' secrets have a value. It never reads the values.
func observeSecrets(bao *openbao.Client, o *fleet.Observed, hosts []*fleet.Host) {
	if !slices.ContainsFunc(hosts, func(h *fleet.Host) bool { return len(h.Secrets) > 0 }) {
		return
	}
	o.KV = bao.KV()
	if o.KV != openbao.KVVersion2 {
		return
	}
	var paths []string
	for _, h := range hosts {
		paths = append(paths, o.SecretPathsToCheck(h)...)
	}
	paths = slices.Compact(slices.Sorted(slices.Values(paths)))
	type lookup struct{ has, known bool }
	results := openbao.ParallelMap(paths, func(path string) lookup {
		has, known := bao.HasValue(path)
		return lookup{has, known}
	})
	for i, result := range results {
		if result.known {
			o.SecretExists[paths[i]] = result.has
		}
	}
}

// observeHostReports reads the certificates that the hosts have reported.
func observeHostReports(bao *openbao.Client, o *fleet.Observed, hosts []*fleet.Host) {
	var reported []report.Certificate
	for _, h := range hosts {
		r := cmp.Or(o.Hosts[h.Name].LastReport(), o.Hosts[h.PreviousName].LastReport())
		if r == nil || r.Document == "" {
			continue
		}
		reported = append(reported, r.Certificates...)
	}
	reported = slices.DeleteFunc(reported, func(c report.Certificate) bool { return c.Serial == "" })
	type stored struct {
		cert    *x509.Certificate
		revoked bool
	}
	results := openbao.ParallelMap(reported, func(c report.Certificate) (s stored) {
		s.cert, s.revoked = bao.CertificateStatus(o.MountOf(c.Name), c.Serial)
		return s
	})
	for i, result := range results {
		// Skip certificates that were not found. Two hosts may report the same serial number for
		// different mounts, and a miss in one mount must not erase the match from the other.
		if result.cert != nil {
			o.InstalledCerts[reported[i].Serial] = result.cert
			o.RevokedCerts[reported[i].Serial] = result.revoked
		}
	}
}

// lastBootToPlanWith reads a host's boot verdict if the plan depends on it, and otherwise returns nil.
func lastBootToPlanWith(bao *openbao.Client, o *fleet.Observed, h *fleet.Host) *openbao.BootVerdict {
	record, enrolled := o.Hosts[h.Name]
	if !enrolled {
		record, enrolled = o.Hosts[h.PreviousName]
	}
	if !enrolled || !h.Boot.Refuses() || h.Boot == fleet.BootSigned && record.SignedBoot.IsEnforced() {
		return nil
	}
	return bao.BootVerdict(record.Name, o.Role)
}

// observeEKClasses reads which TPM classes the login role accepts. [fleet.Compare] needs them only
// if the fleet file admits a TPM without an EK certificate.
func observeEKClasses(bao *openbao.Client, o *fleet.Observed, hosts []*fleet.Host) {
	if slices.ContainsFunc(hosts, func(h *fleet.Host) bool { return h.Uncertified }) {
		o.EKClasses = bao.LoginRole(o.Role).EKClasses
	}
}

// observeKeylime reads the Keylime records if any host in the fleet file uses Keylime. If no host
// sets the "attest" key, the records are needed only for a warning, so planning continues even if
// the token may not read them.
func observeKeylime(bao *openbao.Client, o *fleet.Observed, hosts []*fleet.Host) {
	if !slices.ContainsFunc(hosts, (*fleet.Host).UsesKeylime) {
		return
	}
	child := bao.Child()
	stored := child.Keylime()
	if !openbao.IsDenied(child.Err()) || slices.ContainsFunc(hosts, func(h *fleet.Host) bool { return h.Attest != fleet.Unset }) {
		bao.Fail(child.Err())
	}
	o.Keylime = fleet.NewAttestations(stored)
	o.KeylimeUnsupported = stored == nil && child.Err() == nil
}
