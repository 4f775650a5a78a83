// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"iter"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/util/pemutil"
)

// Role reads a PKI role. It returns nil if the role does not exist.
func (c *Client) Role(mount, name string) *pkirole.Role {
	fields := c.Read(mount + "/roles/" + name)
	if fields == nil {
		return nil
	}
	role, err := pkirole.ParseRole(mount, name, fields)
	c.Fail(err)
	return role
}

// Roles reads the PKI roles in the given mounts. It calls include with the part of each role name
// before the first dot, and skips the role if include returns false.
func (c *Client) Roles(mounts []string, include func(host string) bool) []*pkirole.Role {
	return c.RolesWithKnown(mounts, include, nil)
}

// RolesWithKnown is like [Client.Roles], but takes a listed role from known, which is keyed by path, instead
// of reading it.
func (c *Client) RolesWithKnown(mounts []string, include func(host string) bool, known map[string]*pkirole.Role) (roles []*pkirole.Role) {
	hostOf := func(name string) string {
		host, _, _ := strings.Cut(name, ".")
		return host
	}
	for _, mount := range mounts {
		names := slices.DeleteFunc(c.ListKeys(mount+"/roles"), func(name string) bool { return !include(hostOf(name)) })
		read := ParallelMapHosts(c, "PKI roles", names, hostOf, func(name string) *pkirole.Role {
			if role := known[mount+"/roles/"+name]; role != nil {
				return role
			}
			return c.Role(mount, name)
		})
		roles = append(roles, withoutNil(read)...)
	}
	return roles
}

// HostRoles reads the PKI roles of one host, without listing the roles of all hosts.
func (c *Client) HostRoles(mounts []string, host string) (roles []*pkirole.Role) {
	for _, mount := range mounts {
		for name := range list[any](c, mount+"/roles", host+".") {
			roles = append(roles, c.Role(mount, name))
		}
	}
	return withoutNil(roles)
}

// RolesOf reads the PKI roles that are named after the given hosts, keyed by host name.
func (c *Client) RolesOf(hosts []Host) map[string][]*pkirole.Role {
	roles := map[string][]*pkirole.Role{}
	for _, h := range hosts {
		roles[h.Name] = []*pkirole.Role{}
	}
	for _, r := range c.Roles(c.PKIMounts, func(host string) bool { return roles[host] != nil }) {
		roles[r.Host()] = append(roles[r.Host()], r)
	}
	return roles
}

// Chain reads the certificate of an issuer followed by its chain, which requires no permission. It
// returns nil for the issuer "default" of a mount without a CA.
func (c *Client) Chain(mount, issuer string) []*x509.Certificate {
	child := c.Child()
	ca := Get[struct {
		Certificate string
		Chain       []string `json:"ca_chain"`
	}](child, mount+"/issuer/"+issuer+"/json")
	if ca.Certificate == "" && (child.Err() == nil || strings.Contains(child.Err().Error(), "no default issuer")) {
		return nil
	}
	chain, err := pemutil.ParseCertificates([]byte(ca.Certificate + "\n" + strings.Join(ca.Chain, "\n")))
	c.WithErrorPrefix("read the CA of " + mount).Fail(cmp.Or(child.Err(), err))
	return chain
}

// Issuer is an entry in the issuer list of a PKI mount.
type Issuer struct {
	Name    string `json:"issuer_name"`
	KeyID   string `json:"key_id"` // empty if the mount does not hold the issuer's key
	Default bool   `json:"is_default"`
}

// CA is an issuer together with its mount, ID and certificate chain.
type CA struct {
	Issuer
	Mount, ID string
	Chain     []*x509.Certificate // as OpenBao returns it, starting with the CA's own certificate
}

// Certificate returns the CA's own certificate.
func (ca *CA) Certificate() *x509.Certificate { return ca.Chain[0] }

// Path returns the path of the issuer.
func (ca *CA) Path() string { return ca.Mount + "/issuer/" + ca.ID }

// CAs reads the issuers of a mount, which requires no permission.
func (c *Client) CAs(mount string) (cas []*CA) {
	for id, issuer := range c.Issuers(mount) {
		if chain := c.Chain(mount, id); len(chain) > 0 {
			cas = append(cas, &CA{issuer, mount, id, chain})
		}
	}
	return cas
}

// CRL reads the revocation list of an issuer, which requires no permission. It returns nil if the
// issuer has no CRL, as when its certificate does not allow it to sign CRLs.
func (c *Client) CRL(ca *CA) *x509.RevocationList {
	child := c.Child()
	block, _ := pem.Decode([]byte(Get[struct{ CRL string }](child, ca.Path()+"/crl").CRL))
	if err := child.Err(); err != nil && !strings.Contains(err.Error(), "unable to find CRL for issuer") {
		c.Fail(err)
	}
	if block == nil {
		return nil
	}
	list, err := x509.ParseRevocationList(block.Bytes)
	c.WithErrorPrefix("read the CRL of " + ca.Mount).Fail(err)
	return list
}

// Key is an entry in the key list of a PKI mount.
type Key struct {
	Name string `json:"key_name"`
}

// PKIKeys yields the keys of a mount with their IDs.
func (c *Client) PKIKeys(mount string) iter.Seq2[string, Key] { return list[Key](c, mount+"/keys", "") }

// Issuers yields the issuers of a mount with their IDs.
func (c *Client) Issuers(mount string) iter.Seq2[string, Issuer] {
	return list[Issuer](c, mount+"/issuers", "")
}

// IssuedCertificate is a certificate that a PKI mount stores. OpenBao records neither the host nor
// the role that requested it.
type IssuedCertificate struct {
	Mount     string    `json:"mount"`
	Serial    string    `json:"serial"`
	Names     []string  `json:"names"` // DNS names, or IP addresses if there are no DNS names
	DNSNames  []string  `json:"-"`     // unlike Names, without a common name that is no alternative name
	NotBefore time.Time `json:"-"`
	NotAfter  time.Time `json:"ends"`
	Issuer    string    `json:"-"` // subject of the issuing CA
}

// Revoke returns the change that revokes the certificate.
func (i IssuedCertificate) Revoke() Change {
	return Write(i.Mount+"/revoke", Fields{"serial_number": i.Serial})
}

// certificateListEntry is an entry in a mount's certs/detailed list.
type certificateListEntry struct {
	Issuer     string    `json:"issuer"`
	CommonName string    `json:"common_name"`
	DNSNames   []string  `json:"dns_names"`
	NotBefore  time.Time `json:"not_before"`
	NotAfter   time.Time `json:"not_after"`
}

// ValidCertificates reads the certificates of a mount that are neither expired nor revoked. It reads one
// page after another. A list request has no upper bound, so concurrent ranges would overlap.
func (c *Client) ValidCertificates(mount string) []IssuedCertificate {
	revoked := maps.Collect(list[any](c, mount+"/certs/revoked", ""))
	valid := map[string]certificateListEntry{}
	for serial, entry := range list[certificateListEntry](c, mount+"/certs/detailed", "") {
		if _, isRevoked := revoked[serial]; !isRevoked && entry.NotAfter.After(time.Now()) {
			valid[serial] = entry
		}
	}
	return ParallelMap(slices.Sorted(maps.Keys(valid)), func(serial string) IssuedCertificate {
		entry := valid[serial]
		names, dnsNames := c.namesOf(mount+"/cert/"+serial, entry)
		return IssuedCertificate{mount, serial, names, dnsNames, entry.NotBefore, entry.NotAfter, entry.Issuer}
	})
}

// namesOf returns the names of a listed certificate. It reads the full certificate if necessary,
// because the list omits IP addresses and all DNS names after the fifth.
func (c *Client) namesOf(path string, entry certificateListEntry) (names, dnsNames []string) {
	dnsNames = entry.DNSNames
	if len(dnsNames) >= 5 {
		dnsNames = c.readCertificate(path).DNSNames
	}
	names = slices.Clip(dnsNames)
	if entry.CommonName != "" && !slices.Contains(names, entry.CommonName) {
		names = append(names, entry.CommonName)
	}
	if len(names) == 0 {
		for _, ip := range c.readCertificate(path).IPAddresses {
			names = append(names, ip.String())
		}
	}
	return names, dnsNames
}

// serialNumberPattern matches a serial number of at least two bytes. A single byte could be "ca",
// and cert/ca is the path of the mount's CA.
var serialNumberPattern = regexp.MustCompile(`^[0-9a-f]{2}(:[0-9a-f]{2})+$`)

// IsSerialNumber reports whether an untrusted string is a well-formed certificate serial number.
func IsSerialNumber(text string) bool { return serialNumberPattern.MatchString(text) }

// Certificate reads a certificate from a mount, which requires no permission. It returns nil if the
// mount stores no certificate with this serial number. The serial number may come from an untrusted
// host.
func (c *Client) Certificate(mount, serial string) *x509.Certificate {
	cert, _ := c.CertificateStatus(mount, serial)
	return cert
}

// CertificateStatus is like [Client.Certificate], but also reports whether the certificate is revoked.
func (c *Client) CertificateStatus(mount, serial string) (cert *x509.Certificate, revoked bool) {
	if !IsSerialNumber(serial) {
		return nil, false
	}
	stored := Get[struct {
		Certificate    string
		RevocationTime int64 `json:"revocation_time"`
	}](c, mount+"/cert/"+serial)
	certs, err := pemutil.ParseCertificates([]byte(stored.Certificate))
	if err != nil {
		return nil, false
	}
	return certs[0], stored.RevocationTime > 0
}

// readCertificate reads a stored certificate. It returns an empty certificate if OpenBao does not
// have it, for example because it has just been tidied.
func (c *Client) readCertificate(path string) *x509.Certificate {
	certs, err := pemutil.ParseCertificates([]byte(Get[struct{ Certificate string }](c, path).Certificate))
	if err != nil {
		return new(x509.Certificate)
	}
	return certs[0]
}
