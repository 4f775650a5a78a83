// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"crypto/x509"
	"errors"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/lists"
)

// Search is the result of [SearchCertificates].
type Search struct {
	Hosts []*Host            // the selected hosts
	Found []FoundCertificate // all valid certificates in the searched mounts, except CAs

	NotFound       map[string][]report.Certificate // reported, but in no readable mount; keyed by host
	SkippedMounts  []SkippedMount
	UnreadPolicies []string // hosts whose policies may grant further mounts
}

// SkippedMount is a PKI mount whose certificates could not be listed.
type SkippedMount struct {
	Path      string
	IsGranted bool // whether the policy of a selected host grants the mount
	Err       error
}

// A searcher fills in a [Search].
type searcher struct {
	Search
	bao       *openbao.Client
	index     *roleIndex
	granted   map[string][]*Host  // selected hosts, keyed by the mounts that their policies grant
	reporters map[string][]string // host names, keyed by serial number
	names     map[string]bool     // names in the selected hosts' roles and reported certificates
}

// SearchCertificates reads the valid certificates of every mount that the named hosts may have used,
// with the evidence of who holds each. An unreadable mount stops the client only if one of these hosts
// has a PKI role in it.
func SearchCertificates(bao *openbao.Client, names []string) *Search {
	hosts := Hosts(bao, HostQuery{})
	s := &searcher{bao: bao, granted: map[string][]*Host{}, reporters: reportersBySerial(hosts), names: map[string]bool{}}
	hostRoles, siteRoles := bao.SplitRoles(selectFleet(hosts).readRoles(bao, bao.PKIMounts))
	s.index = newRoleIndex(hosts, hostRoles)
	s.Hosts = lists.Filter(hosts, func(h *Host) bool { return slices.Contains(names, h.Name) })
	s.NotFound = map[string][]report.Certificate{}
	if len(s.Hosts) == 0 {
		bao.Fail(HostNotFound(names...))
	}
	mounts := fleetMounts(bao)
	var roleNames []string
	for _, h := range s.Hosts {
		mounts = lists.Union(mounts, s.readGrants(h)...)
		for _, c := range h.Certificates {
			mounts = lists.Union(mounts, c.PKIRole.Mount)
			s.addNames(c.Names)
			roleNames = append(roleNames, c.Names...)
		}
	}
	for _, mount := range mounts {
		s.searchMount(mount)
	}
	s.searchSiteRoles(lists.Filter(siteRoles, func(r *pkirole.Role) bool {
		return slices.Contains(names, r.Host()) && !slices.Contains(mounts, r.Mount)
	}))
	for _, h := range s.Hosts {
		for _, reported := range h.installedCertificates() {
			if !s.lookUp(reported.Serial, lists.Union(mounts, bao.PKIMounts...)) {
				s.NotFound[h.Name] = append(s.NotFound[h.Name], reported)
			}
		}
	}
	for i, found := range s.Found {
		s.Found[i].SharesName = slices.ContainsFunc(found.allNames, func(name string) bool {
			isSharedOnPurpose := found.IsExplained && slices.Contains(roleNames, name)
			return s.hasName(name) && !isSharedOnPurpose
		})
	}
	return &s.Search
}

// fleetMounts returns the fleet's current and earlier mounts. Without a readable join document, it
// returns every mount that the token can see.
func fleetMounts(bao *openbao.Client) (mounts []string) {
	child := bao.Child()
	documents := child.Documents()
	if child.Err() != nil || len(documents) == 0 {
		return bao.PKIMounts
	}
	for _, document := range documents {
		mounts = lists.Union(mounts, openbao.Fleet{Document: *document}.Mounts()...)
	}
	return mounts
}

// readGrants records and returns the PKI mounts from which a host's policy lets it get certificates.
func (s *searcher) readGrants(h *Host) (mounts []string) {
	child := s.bao.Child()
	rules := child.Policy(attest.HostPolicy(h.Name))
	if child.Err() != nil {
		s.UnreadPolicies = append(s.UnreadPolicies, h.Name)
	}
	for _, rule := range rules {
		if mount := grantedMount(rule, s.bao.PKIMounts); mount != "" {
			mounts = lists.Union(mounts, mount)
			s.granted[mount] = lists.Union(s.granted[mount], h)
		}
	}
	return mounts
}

// grantedMount returns the PKI mount in which a rule allows requesting certificates, or "".
func grantedMount(rule openbao.Rule, visible []string) string {
	if !rule.AllowsWrite() {
		return ""
	}
	for _, mount := range visible {
		for _, prefix := range openbao.ConcatPaths([]string{mount}, "/sign", "/issue", "/*", "/+/") {
			if strings.HasPrefix(rule.Path, prefix) {
				return mount
			}
		}
	}
	// The type of a hidden mount is unknown. SSH and transit mounts also sign, but take no CSR.
	mount, _, signs := strings.Cut(rule.Path, "/sign/")
	if signs && slices.Contains(rule.Required, "csr") {
		return mount
	}
	return ""
}

func (s *searcher) searchMount(mount string) {
	child := s.bao.Child()
	if !slices.Contains(s.bao.PKIMounts, mount) {
		child.Fail(errors.New("it is not mounted, or this token may not use it"))
	}
	valid := child.ValidCertificates(mount)
	// OpenBao's list omits IP addresses, and does not mark CAs.
	certs := openbao.ParallelMap(valid, func(issued openbao.IssuedCertificate) *x509.Certificate {
		return child.Certificate(mount, issued.Serial)
	})
	if err := child.Err(); err != nil {
		s.SkippedMounts = append(s.SkippedMounts, SkippedMount{Path: mount, IsGranted: len(s.granted[mount]) > 0, Err: err})
		if slices.ContainsFunc(s.Hosts, func(h *Host) bool { return h.hasRoleIn(mount) }) {
			s.bao.Fail(err)
		}
		return
	}
	for i, cert := range certs {
		if cert == nil || !cert.IsCA {
			s.Found = append(s.Found, s.attribute(valid[i], cert))
		}
	}
}

// searchSiteRoles adds the certificates of roles that are named after a selected host, in mounts that
// the host cannot use. An earlier policy may have granted them.
func (s *searcher) searchSiteRoles(roles []*pkirole.Role) {
	var mounts []string
	for _, r := range roles {
		mounts = lists.Union(mounts, r.Mount)
	}
	for _, mount := range mounts {
		s.searchMount(mount)
	}
	s.Found = slices.DeleteFunc(s.Found, func(found FoundCertificate) bool {
		allows := func(r *pkirole.Role) bool { return r.Mount == found.Mount && allowsAllNames(r, found.Names) }
		return slices.Contains(mounts, found.Mount) && !slices.ContainsFunc(roles, allows)
	})
}

// lookUp reads a certificate that a selected host reports, and reports whether one of the mounts stores
// it. That needs no permission, so it also finds certificates in skipped mounts.
func (s *searcher) lookUp(serial string, mounts []string) bool {
	for _, mount := range mounts {
		cert, revoked := s.bao.Child().CertificateStatus(mount, serial)
		if cert == nil || cert.IsCA {
			continue
		}
		names := condition.ContentOf(cert).Names
		s.addNames(names)
		isValid := !revoked && cert.NotAfter.After(time.Now())
		if isValid && !slices.ContainsFunc(s.Found, func(found FoundCertificate) bool { return found.Serial == serial }) {
			issued := openbao.IssuedCertificate{Mount: mount, Serial: serial, Names: names, NotBefore: cert.NotBefore, NotAfter: cert.NotAfter}
			s.Found = append(s.Found, FoundCertificate{IssuedCertificate: issued, Reporters: s.reporters[serial], allNames: names})
		}
		return true
	}
	return false
}
