// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/pkirole"
)

// Certificate is one that a PKI role allows a host to have.
type Certificate struct {
	Name     string    `json:"name"` // the role's name without the host
	Role     string    `json:"role"`
	Usages   []string  `json:"usages"`             // server, client
	Names    []string  `json:"names"`              // DNS names and addresses
	Serial   string    `json:"serial,omitempty"`   // of the last one, if it is known
	Ends     time.Time `json:"ends,omitzero"`      // of the last one; zero if there is none
	AtLatest bool      `json:"at_latest,omitzero"` // OpenBao does not say which is this host's: it may end earlier

	State        report.State `json:"state,omitempty"`                // as the host reports; Serial and Ends are then of the installed one
	NotInstalled string       `json:"issued_not_installed,omitempty"` // serial number of a later one than the host has

	// Unrecorded is set if the host reports a serial number that OpenBao should know, but does not.
	Unrecorded bool `json:"unrecorded,omitzero"`

	// Installed is the certificate that the host reports, if OpenBao has it. Otherwise it is nil.
	Installed *Installed    `json:"-"`
	PKIRole   *pkirole.Role `json:"-"`

	lastIssued  openbao.Issued // the last one
	tokenExpiry time.Time      // when the host's last token ended at the latest
}

// Installed describes the certificate that a host has installed.
type Installed struct {
	Names    []string // DNS names, and addresses if the PKI role lists any
	Lifetime time.Duration
}

// Lifetime returns the lifetime of the installed certificate, or else the longest that its role allows.
func (c *Certificate) Lifetime() time.Duration {
	if c.Installed != nil {
		return c.Installed.Lifetime
	}
	return c.PKIRole.Lifetime()
}

// Live reports whether the host may have a certificate by this role now.
func (c *Certificate) Live() bool { return c.AtLatest || !c.Ends.IsZero() }

// FirstToEnd returns the certificate that a host needs first: a missing one, or else the next to
// end. It returns nil for a host that has never logged in, or may have none.
func (h *Host) FirstToEnd() *Certificate {
	if !h.Seen() || len(h.Certificates) == 0 {
		return nil
	}
	sortKey := func(c *Certificate) int64 {
		if c.AtLatest && c.Ends.IsZero() { // unknown
			return math.MaxInt64
		}
		return c.Ends.Unix()
	}
	return slices.MinFunc(h.Certificates, func(a, b *Certificate) int { return cmp.Compare(sortKey(a), sortKey(b)) })
}

// Certify looks up which certificates hosts may have, and when they end. A certificate that
// another host than these may have as well counts as theirs.
func Certify(bao *openbao.Client, hosts []*Host) {
	index := buildRoleIndex(bao, hosts)
	dropStaleRoles(bao, hosts)
	for _, mount := range index.mounts {
		for _, issued := range bao.Issued(mount) {
			index.assign(issued)
		}
	}
	resolver := newReportResolver(bao)
	openbao.Each(hosts, func(h *Host) bool {
		for _, c := range h.Certificates {
			c.applyReport(resolver, h.Report)
		}
		return true
	})
}

// dropStaleRoles removes the certificates whose PKI roles remain from a move of the fleet to other
// mounts. The host then has a role of the same name in a mount of the document that it joined with.
func dropStaleRoles(bao *openbao.Client, hosts []*Host) {
	mountsOf := map[string][]string{} // by the digest of a join document
	for _, h := range hosts {
		if len(h.Certificates) < 2 || h.Report == nil || h.Report.Document == "" {
			continue
		}
		used, ok := mountsOf[h.Report.Document]
		if !ok {
			if document := bao.Try().Document(h.Report.Document); document != nil { // otherwise all roles count
				used = openbao.Fleet{Document: *document}.Mounts()
			}
			mountsOf[h.Report.Document] = used
		}
		current := fleet.Where(h.Certificates, func(c *Certificate) bool { return slices.Contains(used, c.PKIRole.Mount) })
		h.Certificates = slices.DeleteFunc(h.Certificates, func(c *Certificate) bool {
			return !slices.Contains(current, c) && slices.ContainsFunc(current, func(other *Certificate) bool { return other.Name == c.Name })
		})
	}
}

// ReportsWithoutRoles reports whether a host that has joined reports certificates although none of
// its PKI roles was found. A host that was set up by hand may use roles with other names.
func (h *Host) ReportsWithoutRoles() bool {
	r := h.Reported()
	return len(h.Certificates) == 0 && r != nil && r.Document != "" && len(r.Certificates) > 0
}

// applyReport replaces the certificate that was issued last by the one that the host has installed.
func (c *Certificate) applyReport(resolver *reportResolver, r *openbao.Report) {
	if r == nil {
		return
	}
	entry, configured := r.Find(c.Name)
	if !configured && r.Document == "" { // a host that was set up by hand may have another name for it
		return
	}
	c.State = cmp.Or(entry.State, report.NotServed)
	isLastIssued := entry.Serial != "" && entry.Serial == c.Serial
	if isLastIssued || entry.Serial != "" && c.PKIRole.NoStore {
		c.Serial = entry.Serial
		c.AtLatest = c.PKIRole.NoStore
	}
	switch {
	case isLastIssued && !c.PKIRole.Addresses: // the list of issued certificates leaves out addresses
		c.Installed = &Installed{Names: c.lastIssued.Names, Lifetime: c.lastIssued.Ends.Sub(c.lastIssued.Begins)}
	case entry.Serial == "" || !c.PKIRole.NoStore:
		c.loadReported(resolver, r, entry.Serial)
	}
}

// loadReported reads the certificate that a host reports. serial is empty if the host has none.
func (c *Certificate) loadReported(resolver *reportResolver, r *openbao.Report, serial string) {
	last := *c
	c.Serial = serial
	c.Ends = time.Time{}
	c.AtLatest = false
	switch stored := resolver.bao.Certificate(c.PKIRole.Mount, serial); {
	case stored == nil:
		c.Unrecorded = openbao.IsSerialNumber(serial) && r.ExpectsRecords(time.Now())
	case resolver.belongsTo(c.PKIRole, stored):
		c.Ends = stored.NotAfter
		c.Installed = &Installed{Names: subjectNames(stored), Lifetime: stored.NotAfter.Sub(stored.NotBefore)}
	}
	if !last.AtLatest && last.Ends.After(c.Ends) {
		c.NotInstalled = last.Serial
	}
}

// roleIndex finds out by the names which hosts an issued certificate may belong to.
type roleIndex struct {
	byName map[string][]*Certificate
	broad  []*Certificate // their roles sign more than they list
	mounts []string       // that may keep a valid one
}

// buildRoleIndex gives each host the certificates that its PKI roles allow.
func buildRoleIndex(bao *openbao.Client, hosts []*Host) *roleIndex {
	index, byName := &roleIndex{byName: map[string][]*Certificate{}}, map[string]*Host{}
	for _, h := range hosts {
		byName[h.Name] = h
	}
	for _, r := range bao.Roles(bao.PKI, func(host string) bool { return byName[host] != nil }) {
		if h := byName[r.Host()]; h != nil {
			h.Certificates = append(h.Certificates, index.add(h, r))
		}
	}
	return index
}

// add indexes the certificate of a role. If OpenBao keeps none, the last login tells its end.
func (idx *roleIndex) add(h *Host, r *pkirole.Role) *Certificate {
	c := &Certificate{Name: r.Program(), Role: r.Path(), Usages: r.Usages(), Names: r.Names(), PKIRole: r, tokenExpiry: cmp.Or(h.LastSeen, time.Now()).Add(openbao.TokenLife)}
	switch latest := c.tokenExpiry.Add(r.Lifetime()); {
	case !h.Seen() || r.Lifetime() > 0 && latest.Before(time.Now()):
	case !r.NoStore:
		idx.mounts = fleet.Union(idx.mounts, r.Mount)
	case r.Lifetime() > 0:
		c.AtLatest, c.Ends = true, latest
	default:
		c.AtLatest = true
	}
	if len(r.Wide()) > 0 {
		idx.broad = append(idx.broad, c)
		return c
	}
	for _, name := range c.Names {
		idx.byName[strings.ToLower(name)] = append(idx.byName[strings.ToLower(name)], c)
	}
	return c
}

// candidates returns the certificates that an issued one can be: the role signs all its names, and
// the host had a token when it was signed.
func (idx *roleIndex) candidates(issued openbao.Issued) []*Certificate {
	if len(issued.Names) == 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Concat(idx.byName[strings.ToLower(issued.Names[0])], idx.broad), func(c *Certificate) bool {
		return c.PKIRole.Mount != issued.Mount || issued.Begins.After(c.tokenExpiry) ||
			slices.ContainsFunc(issued.Names, func(name string) bool { return !c.PKIRole.Signs(name) })
	})
}

// assign gives an issued certificate to the roles that list exactly its names, or else to all
// that fit. Addresses only count if there are no DNS names, as in OpenBao's list.
func (idx *roleIndex) assign(issued openbao.Issued) {
	matches := idx.candidates(issued)
	exact := slices.DeleteFunc(slices.Clone(matches), func(c *Certificate) bool {
		return !fleet.SameSet(c.PKIRole.Domains, issued.Names) && !fleet.SameSet(c.Names, issued.Names)
	})
	if len(exact) > 0 {
		matches = exact
	}
	for _, c := range matches {
		if issued.Ends.After(c.Ends) {
			c.Ends, c.Serial, c.AtLatest = issued.Ends, issued.Serial, len(matches) > 1
			c.lastIssued = issued
		}
	}
}
