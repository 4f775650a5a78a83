// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"bytes"
	"crypto/x509"
	"net/url"
	"slices"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/x509util"
	"funlab.casa/omen/issuer"
)

// CA describes a root or an issuing CA of the fleet.
type CA struct {
	Name      string    `json:"name"`
	Mount     string    `json:"mount"` // PKI mount that issues the certificates under this CA
	Keylime   bool      `json:"keylime_clients"`
	IsRoot    bool      `json:"root"`
	IsIssuing bool      `json:"issues"`
	IsNext    bool      `json:"successor"` // the CA is the new one in a CA rotation
	NotAfter  time.Time `json:"ends"`
	// Domains are the permitted DNS domains. Empty means any name. IP addresses are never
	// restricted.
	Domains []string `json:"domains"`
	SHA256  string   `json:"sha256"`
	// URL serves the root as DER without a token. It is set only for roots that OpenBao stores.
	URL string `json:"url,omitempty"`
	PEM string `json:"pem"`

	// KeyMount is the mount that holds the CA's private key. It is empty if the key is in no mount
	// that the token can read.
	KeyMount string `json:"key_mount,omitempty"`
}

// RootTrust groups hosts by where they have installed the root CA for host certificates, according
// to their own reports.
type RootTrust struct {
	System     []string `json:"system"`  // hosts with the root in their system trust store
	Agent      []string `json:"agent"`   // hosts with the root only in omen-agent's files
	Neither    []string `json:"neither"` // hosts that report only other roots
	Unreported []string `json:"silent"`  // hosts that report no roots
}

// UnlistedRoot is a root that is in use but is not in the current join document.
type UnlistedRoot struct {
	SHA256 string `json:"sha256"`
	// Retired is true if the fleet used this root before, and false if the root's origin is
	// unknown.
	Retired     bool     `json:"earlier"`
	Hosts       []string `json:"hosts"` // hosts that trust the root
	AnnouncedBy string   `json:"announced_by,omitempty"`
}

// CAStatus is the result of [DescribeCAs].
type CAStatus struct {
	CAs           []CA            `json:"cas"`
	Hosts         RootTrust       `json:"hosts"`
	UnlistedRoots []*UnlistedRoot `json:"other_roots"`
}

// HasUnknownRoot reports whether any unlisted root has never belonged to the fleet.
func (status CAStatus) HasUnknownRoot() bool {
	return slices.ContainsFunc(status.UnlistedRoots, func(s *UnlistedRoot) bool { return !s.Retired })
}

// RootPEM returns the root of the host certificates in PEM format, followed by the new root during
// a CA rotation.
func RootPEM(bao *openbao.Client) string {
	return x509util.EncodePEM(bao.RequireFleet().PKI.Roots()...)
}

// DescribeCAs returns the CAs of the fleet, and the hosts that trust them.
func DescribeCAs(bao *openbao.Client) CAStatus {
	f := bao.RequireFleet()
	status := CAStatus{Hosts: RootTrust{System: []string{}, Agent: []string{}, Neither: []string{}, Unreported: []string{}}, UnlistedRoots: []*UnlistedRoot{}}
	authorities := readAuthorities(bao, f)
	hosts := bao.Hosts()
	for i, a := range authorities {
		status.CAs = append(status.CAs, a.describe(f, i > 0)...)
	}
	for _, h := range hosts {
		status.Hosts.addHost(h, x509util.Fingerprints(f.PKI.Roots()))
	}
	status.findUnlistedRoots(authorities, hosts)
	status.markRetired(bao, authorities)
	return status
}

// describe returns each root, followed by its current or future issuing CA.
func (a *authority) describe(f openbao.Fleet, keylime bool) (cas []CA) {
	for i, root := range a.roots {
		add := func(c *x509.Certificate, url string) {
			keyMount := ""
			if keyIssuer := a.issuerWithKey(c); keyIssuer != nil {
				keyMount = keyIssuer.Mount
			}
			cas = append(cas, CA{
				Name: x509util.CommonName(c), Mount: a.mount, Keylime: keylime, IsRoot: c == root, IsIssuing: c.Equal(a.signer().Certificate()), IsNext: i > 0,
				NotAfter: c.NotAfter, Domains: append([]string{}, c.PermittedDNSDomains...), SHA256: x509util.Fingerprint(c), URL: url, PEM: x509util.EncodePEM(c),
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

// rootURL returns the URL at which OpenBao serves a root without authentication, or "" if OpenBao
// does not store the root.
func (a *authority) rootURL(f openbao.Fleet, root *x509.Certificate) string {
	ca := a.findIssuer(root)
	if ca == nil {
		return ""
	}
	path := ca.Path() + "/der"
	if ca.Default {
		path = ca.Mount + "/ca"
	}
	// The addresses were validated when the join document was parsed.
	address, _ := url.JoinPath(f.Addresses[0], "v1", f.Namespace, path)
	return address
}

func (t *RootTrust) addHost(h openbao.Host, roots []string) {
	group := &t.Neither
	switch r := h.Report; {
	case !h.HasLoggedIn():
		return
	case len(reportedRoots(h)) == 0:
		group = &t.Unreported
	case len(lists.Subtract(roots, r.SystemRoots...)) < len(roots):
		group = &t.System
	case len(lists.Subtract(roots, r.Roots...)) < len(roots):
		group = &t.Agent
	}
	*group = append(*group, h.Name)
}

// reportedRoots returns the fingerprints of all roots that a host reports.
func reportedRoots(h openbao.Host) []string {
	if h.Report == nil {
		return nil
	}
	return lists.Union(lists.Union(nil, h.Report.Roots...), h.Report.SystemRoots...)
}

// findUnlistedRoots finds roots that are missing from the join document, although OpenBao sends
// them to hosts or a host trusts them.
func (status *CAStatus) findUnlistedRoots(authorities []*authority, hosts []openbao.Host) {
	bySum := map[string]*UnlistedRoot{}
	for _, ca := range status.CAs {
		bySum[ca.SHA256] = new(UnlistedRoot) // placeholder that keeps a known CA out of the result
	}
	getOrAdd := func(sum string) *UnlistedRoot {
		if bySum[sum] == nil {
			bySum[sum] = &UnlistedRoot{SHA256: sum, Hosts: []string{}}
			status.UnlistedRoots = append(status.UnlistedRoots, bySum[sum])
		}
		return bySum[sum]
	}
	for _, a := range authorities {
		for _, c := range a.signer().Chain {
			if x509util.IsSelfSignedCA(c) {
				getOrAdd(x509util.Fingerprint(c)).AnnouncedBy = a.mount
			}
		}
	}
	for _, h := range hosts {
		for _, sum := range reportedRoots(h) {
			getOrAdd(sum).Hosts = append(getOrAdd(sum).Hosts, h.Name)
		}
	}
}

// markRetired sets Retired for each unlisted root that appears in a stored join document. It skips
// roots that a current root has cross-signed in an issuing mount, because those are being
// introduced rather than retired.
func (status *CAStatus) markRetired(bao *openbao.Client, authorities []*authority) {
	if len(status.UnlistedRoots) == 0 {
		return
	}
	var stored []*x509.Certificate
	for _, document := range bao.Documents() {
		for _, m := range document.PKIMounts() {
			stored = append(stored, m.Roots()...)
		}
	}
	stored = slices.DeleteFunc(stored, func(root *x509.Certificate) bool {
		return slices.ContainsFunc(authorities, func(a *authority) bool { return a.hasCrossSigned(root) })
	})
	for _, root := range status.UnlistedRoots {
		root.Retired = slices.Contains(x509util.Fingerprints(stored), root.SHA256)
	}
}

// hasCrossSigned reports whether one of the current roots has cross-signed the given root. It looks
// for the cross certificate in the issuing mount.
func (a *authority) hasCrossSigned(root *x509.Certificate) bool {
	return a.findInMount(func(ca *openbao.CA) bool {
		c := ca.Certificate()
		return bytes.Equal(c.RawSubjectPublicKeyInfo, root.RawSubjectPublicKeyInfo) &&
			slices.ContainsFunc(a.roots, func(current *x509.Certificate) bool { return issuer.SignedBy(c, current) })
	}) != nil
}
