// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"crypto/x509"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/x509util"
)

// FoundCertificate is a valid certificate with the evidence of which host holds it. OpenBao does not
// record who requested a certificate.
type FoundCertificate struct {
	openbao.IssuedCertificate
	Owners    []string // hosts that have a PKI role which allows the certificate
	Reporters []string // hosts that claim to have installed the certificate

	// SharesName is true if one of the names is also in a selected host's roles or reported certificates.
	// A name in those roles does not count if another host's role explains the whole certificate.
	SharesName bool
	// IsExplained is true if a PKI role of any host accounts for all names and IP addresses.
	IsExplained bool

	allNames []string // with IP addresses
}

// attribute gathers the evidence for a listed certificate. cert is nil if it could not be parsed.
func (s *searcher) attribute(issued openbao.IssuedCertificate, cert *x509.Certificate) FoundCertificate {
	found := FoundCertificate{IssuedCertificate: issued, Reporters: s.reporters[issued.Serial], allNames: issued.Names}
	if cert != nil {
		found.allNames = lists.Union(found.allNames, x509util.AltNames(cert)...)
	}
	found.allNames = withoutExtraEmails(found.allNames)
	issued.Names = withoutExtraEmails(issued.Names)
	for _, c := range s.possibleSigners(issued) {
		host := c.PKIRole.Host()
		if !s.couldHaveKey(host, found, cert) {
			continue
		}
		found.Owners = lists.Union(found.Owners, host)
		if c.explains(found) {
			found.IsExplained = true
		}
	}
	return found
}

// couldHaveKey reports whether OpenBao could have signed the certificate's type of key for a host. It returns
// true if that is unknown.
func (s *searcher) couldHaveKey(host string, found FoundCertificate, cert *x509.Certificate) bool {
	if cert == nil || cert.PublicKeyAlgorithm == x509.ECDSA {
		return true
	}
	if slices.Contains(found.Reporters, host) {
		return true
	}
	i := slices.IndexFunc(s.Hosts, func(h *Host) bool { return h.Name == host })
	if i < 0 {
		return true // only the policies of the selected hosts are read
	}
	return s.maySignAnyKey(s.Hosts[i], found.Mount)
}

// maySignAnyKey reports whether a host's policy may let it get a certificate for a key other than an EC key.
func (s *searcher) maySignAnyKey(h *Host, mount string) bool {
	rules, isComplete := s.bao.HostRules(h.Name)
	if !isComplete || rules.AllowsWrite(mount+"/sign-verbatim") {
		return true
	}
	var ecPaths []string
	for _, c := range h.Certificates {
		if c.PKIRole.KeyType != "ec" {
			return true
		}
		ecPaths = append(ecPaths, c.PKIRole.Mount+"/sign/"+c.PKIRole.Name)
	}
	for _, rule := range rules {
		isInMount := grantedMount(rule, s.bao.PKIMounts) == mount
		if isInMount && !slices.Contains(ecPaths, rule.Path) {
			return true
		}
	}
	return false
}

// withoutExtraEmails drops email addresses, unless there is no other name. OpenBao signs the DNS name
// x@NAME for any role that allows NAME, with which a host could make a certificate match no role.
func withoutExtraEmails(names []string) []string {
	others := lists.Filter(names, func(name string) bool { return !strings.Contains(name, "@") })
	if len(others) == 0 {
		return names
	}
	return others
}

// possibleSigners returns the entries whose PKI role could have signed a certificate. Those are normally in the
// certificate's mount. But a selected host's policy may grant a mount in which no role is named after that host,
// as after a rename. The roles in all mounts then decide.
func (s *searcher) possibleSigners(issued openbao.IssuedCertificate) []*Certificate {
	inAnyMount := s.index.candidatesInAnyMount(issued)
	allowsByName := func(c *Certificate) bool {
		return slices.Contains(inAnyMount, c) && len(c.PKIRole.BroadGrants()) == 0
	}
	for _, h := range s.granted[issued.Mount] {
		if !h.hasRoleIn(issued.Mount) && slices.ContainsFunc(h.Certificates, allowsByName) {
			return inAnyMount
		}
	}
	return s.index.candidates(issued)
}

// explains reports whether the role accounts for a certificate. A broad role would also cover the names
// that other hosts have given up, so it accounts only for the certificates that its own host reports.
func (c *Certificate) explains(found FoundCertificate) bool {
	if len(c.PKIRole.BroadGrants()) > 0 {
		return slices.Contains(found.Reporters, c.PKIRole.Host())
	}
	return allowsAllNames(c.PKIRole, found.allNames)
}

// addNames records names of a selected host. Every Keylime host has the loopback names, so they
// identify no host.
func (s *searcher) addNames(names []string) {
	for _, name := range lists.Subtract(names, "localhost", "127.0.0.1", "::1") {
		s.names[strings.ToLower(name)] = true
	}
}

func (s *searcher) hasName(name string) bool { return s.names[strings.ToLower(name)] }

func reportersBySerial(hosts []*Host) map[string][]string {
	reporters := map[string][]string{}
	for _, h := range hosts {
		for _, c := range h.installedCertificates() {
			reporters[c.Serial] = lists.Union(reporters[c.Serial], h.Name)
		}
	}
	return reporters
}

// installedCertificates returns the entries of the host's last report that have a serial number.
func (h *Host) installedCertificates() []report.Certificate {
	if h.Report == nil {
		return nil
	}
	return lists.Filter(h.Report.Certificates, func(c report.Certificate) bool { return c.Serial != "" })
}

func (h *Host) hasRoleIn(mount string) bool {
	return slices.ContainsFunc(h.Certificates, func(c *Certificate) bool { return c.PKIRole.Mount == mount })
}
