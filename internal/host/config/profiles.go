// SPDX-License-Identifier: Apache-2.0

package config

import (
	"crypto/x509"
	"net/netip"
	"slices"
	"strings"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/shared/program"
)

// Usage of a certificate, as the PKI roles are named: <host>.<usage>.
const (
	Server = "server" // extended key usage serverAuth
	Client = "client" // extended key usage clientAuth
	Both   = "both"   // the two, for profile general: what X509-SVIDs have
	Root   = "root"   // no certificate: the root file only
)

// generalUsages are what a program may use its certificate for.
var generalUsages = []string{Server, Client, Both}

// Usage is the certificate's usage by its profile; of profile general as it is said.
func (c *Certificate) Usage() string {
	if c.Profile == General && slices.Contains(generalUsages, c.ForUsage) {
		return c.ForUsage
	}
	profile, isKeylime := keylime.Find(c.Profile)
	switch {
	case c.isTrust():
		return Root
	case !isKeylime:
		return ""
	case profile.RootOnly:
		return Root
	case profile.Usage == x509.ExtKeyUsageClientAuth:
		return Client
	default:
		return Server
	}
}

// isTrust reports a table that adds the roots of pki.anchor to the system's trust store.
func (c *Certificate) isTrust() bool {
	return c.Profile == program.Trust || c.Profile == program.TrustAnyName
}

// SystemTrust returns program.Trust or program.TrustAnyName if a table has that profile, else "".
// That table is not among the Certificates of a checked configuration.
func (c *Config) SystemTrust() string { return c.trustProfile }

// splitTrust takes the table of the system's store out of the certificates, and returns its profile.
func splitTrust(tables []Certificate) (certs []Certificate, profile string) {
	for _, c := range tables {
		if c.isTrust() {
			profile = c.Profile
		} else {
			certs = append(certs, c)
		}
	}
	return certs, profile
}

// Mounts are the PKI mounts that certificates are issued by, each once.
func (c *Config) Mounts() (paths []string) {
	for i := range c.Certificates {
		if path := c.Certificates[i].Path; path != "" && !slices.Contains(paths, path) {
			paths = append(paths, path)
		}
	}
	return paths
}

// PKIRole is the role of the issuing CA that signs this certificate for a host:
// the configured one, or <host>.<usage>; where names are left out, the one that has them.
func (c *Certificate) PKIRole(host string) string {
	if c.Role != "" {
		return c.Role
	}
	if programCert, _ := program.ByProfile(c.ProfileName()); c.namesFromRole {
		return programCert.Role(host)
	}
	return host + "." + c.Usage()
}

// detectNamesFromRole notes that names are left out, where a PKI role of this very certificate can
// have them: a program's own is for one usage.
func (c *Certificate) detectNamesFromRole() {
	programCert, ok := program.ByProfile(c.ProfileName())
	c.namesFromRole = ok && (c.Role != "" || c.Usage() == programCert.Usage) && c.CommonName == "" && len(c.DNS) == 0 && len(c.IP) == 0
}

// NamesFromRole reports that agent.toml leaves names and addresses out: they are those of
// the PKI role, also of a certificate that [Certificate.Named] has filled in.
func (c *Certificate) NamesFromRole() bool { return c.namesFromRole }

// Named is the certificate with the names and addresses of its PKI role.
func (c *Certificate) Named(commonName string, dns []string, ip []netip.Addr) *Certificate {
	updated := *c
	updated.CommonName, updated.DNS, updated.IP = commonName, dns, ip
	return &updated
}

// Serves names what reads this certificate: a unit, a command, or Keylime's
// tenant, which reads it at each call.
func (c *Certificate) Serves() string {
	switch {
	case c.Service.Unit != "":
		return c.Service.Unit
	case len(c.Service.Start) > 0:
		return c.Service.Start[0]
	case c.Profile == General && len(c.Service.Reload) > 0:
		return c.Service.Reload[0]
	case c.Profile == General && c.Service.Program != "":
		return c.Service.Program
	case c.Profile == General:
		return "what reads " + c.Files.Folder
	case c.Profile == "keylime-tenant":
		return "keylime_tenant"
	case c.Profile == "keylime-push-agent":
		return "keylime_push_model_agent.service"
	default:
		return "keylime_" + strings.TrimSuffix(strings.TrimPrefix(c.Profile, "keylime-"), "-client") + ".service"
	}
}
