// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"net/url"
	"slices"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
)

// CA is a root of the fleet, or a CA that issues certificates.
type CA struct {
	Name    string    `json:"name"`
	Mount   string    `json:"mount"` // that issues the certificates below it
	Keylime bool      `json:"keylime_clients"`
	Root    bool      `json:"root"`
	Issues  bool      `json:"issues"`
	Next    bool      `json:"successor"` // it replaces the others
	Ends    time.Time `json:"ends"`
	Domains []string  `json:"domains"` // empty: any name. Addresses are never limited
	SHA256  string    `json:"sha256"`
	URL     string    `json:"url,omitempty"` // of a root that OpenBao has, as DER; it needs no token
	PEM     string    `json:"pem"`

	KeyMount string `json:"key_mount,omitempty"` // that has its key; empty if the token can read no such mount
}

// Trust says which hosts trust the root of the hosts' certificates, by their own reports.
type Trust struct {
	System  []string `json:"system"`  // in the system trust store
	Agent   []string `json:"agent"`   // only in the files of omen-agent
	Neither []string `json:"neither"` // they report other roots
	Silent  []string `json:"silent"`  // they report no roots
}

// Stray is a root that the fleet does not have.
type Stray struct {
	SHA256    string   `json:"sha256"`
	Earlier   bool     `json:"earlier"` // the fleet had it; any other is unknown
	Hosts     []string `json:"hosts"`   // that trust it
	Announcer string   `json:"announced_by,omitempty"`
}

// Authorities is the result of [CAs].
type Authorities struct {
	CAs    []CA     `json:"cas"`
	Hosts  Trust    `json:"hosts"`
	Strays []*Stray `json:"other_roots"`
}

// Unknown reports whether there is a root that the fleet never had.
func (a Authorities) Unknown() bool {
	return slices.ContainsFunc(a.Strays, func(s *Stray) bool { return !s.Earlier })
}

// RootPEM returns the root of the hosts' certificates, and its successor if there is one.
func RootPEM(bao *openbao.Client) string { return encodePEM(requireFleet(bao).PKI.Roots()...) }

// CAs reads the CAs of the fleet, and who trusts them.
func CAs(bao *openbao.Client) Authorities {
	f, status := requireFleet(bao), Authorities{Hosts: Trust{[]string{}, []string{}, []string{}, []string{}}, Strays: []*Stray{}}
	authorities, hosts := readAuthorities(bao, f), bao.Hosts()
	for i, a := range authorities {
		status.CAs = append(status.CAs, a.describe(f, i > 0)...)
	}
	for _, h := range hosts {
		status.Hosts.addHost(h, fingerprints(f.PKI.Roots()))
	}
	status.findUnlistedRoots(authorities, hosts)
	status.markRetired(bao, authorities)
	return status
}

// describe lists each root, followed by the CA below it that issues certificates or will do so.
func (a *authority) describe(f openbao.Fleet, keylime bool) (cas []CA) {
	for i, root := range a.roots {
		add := func(c *x509.Certificate, url string) {
			keyMount := ""
			if keyIssuer := a.issuerWithKey(c); keyIssuer != nil {
				keyMount = keyIssuer.Mount
			}
			cas = append(cas, CA{
				Name: commonName(c), Mount: a.mount, Keylime: keylime, Root: c == root, Issues: c.Equal(a.signer().Certificate()), Next: i > 0,
				Ends: c.NotAfter, Domains: append([]string{}, c.PermittedDNSDomains...), SHA256: fingerprint(c), URL: url, PEM: encodePEM(c),
				KeyMount: keyMount,
			})
		}
		add(root, a.rootURL(f, root))
		for _, ca := range a.descendants(root) {
			if !a.rootIsSigner() && (ca == a.signer() || ca == a.nextSigner()) {
				add(ca.Certificate(), "")
			}
		}
	}
	return cas
}

// rootURL returns where OpenBao gives a root to everybody, or "" if it does not have it.
func (a *authority) rootURL(f openbao.Fleet, root *x509.Certificate) string {
	ca := a.findIssuer(root)
	if ca == nil {
		return ""
	}
	path := ca.Path() + "/der"
	if ca.Default {
		path = ca.Mount + "/ca"
	}
	address, _ := url.JoinPath(f.Addresses[0], "v1", f.Namespace, path) // the document's addresses are checked
	return address
}

func (t *Trust) addHost(h openbao.Host, roots []string) {
	group := &t.Neither
	switch r := h.Report; {
	case !h.Seen():
		return
	case len(reportedRoots(h)) == 0:
		group = &t.Silent
	case len(fleet.Minus(roots, r.SystemRoots...)) < len(roots):
		group = &t.System
	case len(fleet.Minus(roots, r.Roots...)) < len(roots):
		group = &t.Agent
	}
	*group = append(*group, h.Name)
}

// reportedRoots returns the fingerprints of all roots that a host reports.
func reportedRoots(h openbao.Host) []string {
	if h.Report == nil {
		return nil
	}
	return fleet.Union(fleet.Union(nil, h.Report.Roots...), h.Report.SystemRoots...)
}

// findUnlistedRoots finds the roots outside the join document that OpenBao sends to hosts, or that hosts trust.
func (s *Authorities) findUnlistedRoots(authorities []*authority, hosts []openbao.Host) {
	bySum := map[string]*Stray{}
	for _, ca := range s.CAs {
		bySum[ca.SHA256] = new(Stray) // not listed
	}
	getOrAdd := func(sum string) *Stray {
		if bySum[sum] == nil {
			bySum[sum] = &Stray{SHA256: sum, Hosts: []string{}}
			s.Strays = append(s.Strays, bySum[sum])
		}
		return bySum[sum]
	}
	for _, a := range authorities {
		for _, c := range a.signer().Chain {
			if joindoc.IsRoot(c) {
				getOrAdd(fingerprint(c)).Announcer = a.mount
			}
		}
	}
	for _, h := range hosts {
		for _, sum := range reportedRoots(h) {
			getOrAdd(sum).Hosts = append(getOrAdd(sum).Hosts, h.Name)
		}
	}
}

// markRetired marks the roots that a stored join document lists. A root that a current root has
// cross-signed in an issuing mount is being promoted, not retired, so it is never marked.
func (s *Authorities) markRetired(bao *openbao.Client, authorities []*authority) {
	if len(s.Strays) == 0 {
		return
	}
	var stored []*x509.Certificate
	for _, document := range storedDocuments(bao) {
		for _, m := range document.PKIs() {
			stored = append(stored, m.Roots()...)
		}
	}
	stored = slices.DeleteFunc(stored, func(root *x509.Certificate) bool {
		return slices.ContainsFunc(authorities, func(a *authority) bool { return a.hasCrossSigned(root) })
	})
	for _, root := range s.Strays {
		root.Earlier = slices.Contains(fingerprints(stored), root.SHA256)
	}
}

// hasCrossSigned reports whether the issuing mount has a certificate for the key of root that a current root has signed.
func (a *authority) hasCrossSigned(root *x509.Certificate) bool {
	return a.findInMount(func(ca *openbao.CA) bool {
		c := ca.Certificate()
		return bytes.Equal(c.RawSubjectPublicKeyInfo, root.RawSubjectPublicKeyInfo) &&
			slices.ContainsFunc(a.roots, func(current *x509.Certificate) bool { return isIssuerOf(current, c) })
	}) != nil
}

func fingerprints(certificates []*x509.Certificate) (sums []string) {
	for _, c := range certificates {
		sums = append(sums, fingerprint(c))
	}
	return sums
}

func commonName(c *x509.Certificate) string { return cmp.Or(c.Subject.CommonName, c.Subject.String()) }
