// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
)

// Stage is one of the three parts of a replacement. Hosts need time between them.
type Stage string

// The stages, in their order.
const (
	StageAnnounce Stage = "announce" // the new CAs are made, and the hosts are told
	StageSwitch   Stage = "switch"   // the new CAs issue
	StageDelete   Stage = "delete"   // the old CAs and their keys go
)

// Succession is what an operator can choose in [ReplaceCA].
type Succession struct {
	Without []string // hosts that are not waited for
	Domains []string // the new root is limited to them; default: the limits of the old one
}

// Replacement is the next stage of a replacement. It has no steps while it waits.
type Replacement struct {
	*Plan
	Stage   Stage           `json:"stage"`
	Hosts   int             `json:"hosts"` // that need a new root
	Missing []Missing       `json:"missing_hosts"`
	InForce int             `json:"old_certificates"` // that are neither expired nor revoked
	Last    *openbao.Issued `json:"last_old_certificate,omitempty"`

	opts        Succession
	fleet       openbao.Fleet
	authorities []*authority   // that are replaced
	hosts       []openbao.Host // that are waited for
}

// Missing is a host that does not trust the new roots, as far as it has said.
type Missing struct {
	Host     string    `json:"host"`
	State    string    `json:"state"`
	LastSeen time.Time `json:"last_seen,omitzero"`
	Silent   bool      `json:"silent"` // its omen-agent reports no roots
}

// ReplaceCA plans the next stage in replacing the CAs of the fleet. It keeps no state of its own:
// a replacement has begun if a join document has two roots for a mount, and all else is in the mounts.
func ReplaceCA(bao *openbao.Client, opts Succession) *Replacement {
	f := requireFleet(bao)
	r := &Replacement{Plan: &Plan{bao: bao, lock: &f.Lock}, Missing: []Missing{}, opts: opts, fleet: f, authorities: readAuthorities(bao, f)}
	if inProgress := fleet.Where(r.authorities, func(a *authority) bool { return len(a.roots) > 1 }); len(inProgress) > 0 {
		r.authorities = inProgress // a CA that was added since is new already
	}
	r.hosts = r.awaitedHosts()
	for _, stage := range []struct {
		name Stage
		plan func()
	}{{StageAnnounce, r.planAnnounce}, {StageSwitch, r.planSwitch}, {StageDelete, r.planDelete}} {
		if bao.Err() == nil && len(r.Steps)+len(r.Missing) == 0 {
			r.Stage = stage.name
			stage.plan()
		}
	}
	return r
}

// awaitedHosts returns the hosts that have joined, but for those that the operator goes on without.
func (r *Replacement) awaitedHosts() []openbao.Host {
	hosts := r.bao.Hosts()
	for _, name := range r.opts.Without {
		if !slices.ContainsFunc(hosts, func(h openbao.Host) bool { return h.Name == name }) {
			r.bao.Failf("omen hosts lists them", "--without: there is no host %s", name)
		}
	}
	return fleet.Where(hosts, func(h openbao.Host) bool { return h.Seen() && !slices.Contains(r.opts.Without, h.Name) })
}

// planSwitch has the new CAs issue once all hosts trust them. Keylime's clients come first, and the
// mount of the root last. An expired CA issues nothing, so it is replaced without waiting.
func (r *Replacement) planSwitch() {
	pending := r.unswitchedCAs()
	due := fleet.Where(pending, func(a *authority) bool { return isExpired(a.root) || isExpired(a.signer().Certificate()) })
	if len(due) == 0 {
		if len(pending) > 0 && !r.checkHostsTrustNextRoots() {
			return
		}
		due = r.authorities
	}
	for _, a := range slices.Backward(due) {
		r.planSwitchOver(a)
	}
	if len(r.Steps) > 0 && len(r.opts.Without) > 0 && r.fleet.KeylimeClients != nil {
		r.note("Keylime does not work on a host until it trusts the new roots. Not waited for: %s", strings.Join(r.opts.Without, ", "))
	}
}

func (r *Replacement) unswitchedCAs() []*authority {
	return fleet.Where(r.authorities, func(a *authority) bool { return !a.hasSwitched() })
}

// planSwitchOver leaves the default of a root's mount alone while others use that root.
func (r *Replacement) planSwitchOver(a *authority) {
	if !a.hasSwitched() {
		r.makeDefault(a.nextSigner(), "issue from %q in %s")
	}
	old, next := a.issuerWithKey(a.root), a.nextRootIssuer()
	if old != nil && old.Default && old.Mount != a.mount && old.Mount == next.Mount && len(a.foreignCertificates(r.bao)) == 0 {
		r.makeDefault(next, "make %q the default of %s")
	}
}

func (r *Replacement) makeDefault(ca *openbao.CA, format string) {
	r.add(fmt.Sprintf(format, commonName(ca.Certificate()), ca.Mount), openbao.Write(ca.Mount+"/config/issuers", openbao.Fields{"default": ca.ID}))
}

const day = 24 * time.Hour

func isExpired(c *x509.Certificate) bool { return time.Now().After(c.NotAfter) }

// checkHostsTrustNextRoots reports whether no host is missing. One is if it trusts an old root without its
// successor, or has certificates and reports no roots.
func (r *Replacement) checkHostsTrustNextRoots() bool {
	for _, h := range r.hosts {
		reported := cmp.Or(h.Reported(), new(report.Report))
		reportsNoRoots := len(reportedRoots(h)) == 0 && (h.Report == nil || slices.ContainsFunc(reported.Certificates, func(c report.Certificate) bool { return c.Serial != "" }))
		if reportsNoRoots || slices.ContainsFunc(r.authorities, func(a *authority) bool {
			return a.lacksNextRoot(reported.Roots) || a.lacksNextRoot(reported.SystemRoots)
		}) {
			r.Missing = append(r.Missing, Missing{h.Name, h.State, h.LastSeen, reportsNoRoots})
		}
		if reportsNoRoots || len(reportedRoots(h)) > 0 {
			r.Hosts++
		}
	}
	return len(r.Missing) == 0
}

// hasLaggingHost reports whether an awaited host trusts the old root of a CA without its successor.
func (r *Replacement) hasLaggingHost(a *authority) bool {
	return slices.ContainsFunc(r.hosts, func(h openbao.Host) bool {
		reported := cmp.Or(h.Reported(), new(report.Report))
		return a.lacksNextRoot(reported.Roots) || a.lacksNextRoot(reported.SystemRoots)
	})
}

// lacksNextRoot reports whether a list of fingerprints has the old root without the new one.
func (a *authority) lacksNextRoot(roots []string) bool {
	return slices.Contains(roots, fingerprint(a.root)) && !slices.Contains(roots, fingerprint(a.next))
}

// planPublish adds the step that makes a join document with other roots the current one.
func (r *Replacement) planPublish(description string, rootsPEM func(*authority) string) {
	r.add(description).action = func(bao *openbao.Client) error {
		document := r.buildDocument(bao, rootsPEM)
		bao.Publish(document)
		return bao.Err()
	}
}

// buildDocument returns the join document with other roots. It stops the client if a new root is missing.
func (r *Replacement) buildDocument(bao *openbao.Client, rootsPEM func(*authority) string) []byte {
	for _, a := range r.authorities {
		a.read(bao)
		for _, m := range r.fleet.PKIs() {
			if m.Path == a.mount && a.requireCAs(bao, a.nextRootIssuer()) {
				m.Root = rootsPEM(a)
			}
		}
	}
	encoded, err := r.fleet.Encode()
	bao.Fail(err)
	return encoded
}
