// SPDX-License-Identifier: Apache-2.0

package config

import (
	"crypto/x509"
	"net/netip"
	"slices"
	"strings"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/program"
)

// Certificate usages. The default PKI role of a certificate is named <host>.<usage>.
const (
	UsageServer = "server" // extended key usage serverAuth
	UsageClient = "client" // extended key usage clientAuth
	UsageBoth   = "both"   // both usages, as in an X509-SVID; "general" profile only
	UsageRoot   = "root"   // installs only the root CA; no certificate is issued
)

// generalUsages lists the usages that the "general" profile allows.
var generalUsages = []string{UsageServer, UsageClient, UsageBoth}

// Usage returns the certificate's usage. For the "general" profile, this is the configured usage.
// Every other profile determines the usage itself. Usage returns "" if the profile or the usage is
// invalid.
func (c *Certificate) Usage() string {
	if c.Profile == General && slices.Contains(generalUsages, c.ForUsage) {
		return c.ForUsage
	}
	profile, isKeylime := keylime.Find(c.Profile)
	switch {
	case c.isTrustStoreTable():
		return UsageRoot
	case !isKeylime:
		return ""
	case profile.RootOnly:
		return UsageRoot
	case profile.Usage == x509.ExtKeyUsageClientAuth:
		return UsageClient
	default:
		return UsageServer
	}
}

// isTrustStoreTable reports whether this table adds the roots in pki.anchor to the system trust
// store, instead of describing a certificate.
func (c *Certificate) isTrustStoreTable() bool {
	return c.Profile == program.Trust || c.Profile == program.TrustAnyName
}

// SystemTrust returns program.Trust or program.TrustAnyName if a [[certificate]] table has that
// profile, and "" otherwise. Validation removes that table from Certificates.
func (c *Config) SystemTrust() string { return c.trustProfile }

// extractTrustTable removes the [[certificate]] table for the system trust store from tables. It
// returns the remaining certificates, and the profile of the removed table, if any.
func extractTrustTable(tables []Certificate) (certs []Certificate, profile string) {
	for _, c := range tables {
		if c.isTrustStoreTable() {
			profile = c.Profile
		} else {
			certs = append(certs, c)
		}
	}
	return certs, profile
}

// Mounts returns the distinct PKI mounts that issue this host's certificates.
func (c *Config) Mounts() (paths []string) {
	for i := range c.Certificates {
		if path := c.Certificates[i].Path; path != "" && !slices.Contains(paths, path) {
			paths = append(paths, path)
		}
	}
	return paths
}

// PKIRole returns the PKI role that signs this certificate for the given host. It uses the first of
// these that applies:
//
//   - the role that agent.toml sets explicitly
//   - the program's own role, if the certificate takes its names from that role
//   - <host>.<usage>
func (c *Certificate) PKIRole(host string) string {
	if c.Role != "" {
		return c.Role
	}
	if programCert, _ := program.CertificateByProfile(c.ProfileName()); c.namesFromRole {
		return programCert.Role(host)
	}
	return host + "." + c.Usage()
}

// detectNamesFromRole sets namesFromRole if agent.toml omits all names and addresses, and a PKI
// role can supply them. The role must be specific to this certificate: either an explicitly
// configured role, or the program's own role. The program's role works only with the program's
// default usage.
func (c *Certificate) detectNamesFromRole() {
	programCert, ok := program.CertificateByProfile(c.ProfileName())
	c.namesFromRole = ok && (c.Role != "" || c.Usage() == programCert.Usage) && c.CommonName == "" && len(c.DNS) == 0 && len(c.IP) == 0
}

// NamesFromRole reports whether agent.toml omits the names and addresses, so that they come from
// the PKI role. It remains true for the copy that [Certificate.WithNames] returns.
func (c *Certificate) NamesFromRole() bool { return c.namesFromRole }

// WithNames returns a copy of the certificate with the given names and addresses, which the caller
// has read from the PKI role.
func (c *Certificate) WithNames(commonName string, dns []string, ip []netip.Addr) *Certificate {
	updated := *c
	updated.CommonName = commonName
	updated.DNS = dns
	updated.IP = ip
	return &updated
}

// ConsumerName returns a description of the program that reads this certificate, such as a unit
// name or a command. Keylime's tenant has no unit, and reads the certificate on each invocation.
func (c *Certificate) ConsumerName() string {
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
		return "what reads " + c.Files.Folder // released JSON output has this value
	case c.Profile == "keylime-tenant":
		return "keylime_tenant"
	case c.Profile == "keylime-push-agent":
		return "keylime_push_model_agent.service"
	default:
		return "keylime_" + strings.TrimSuffix(strings.TrimPrefix(c.Profile, "keylime-"), "-client") + ".service"
	}
}

// UnitName returns the systemd unit that reads this certificate, or "" if it has none. For Keylime,
// the default is the name of the unit in Keylime's own packages.
func (c *Certificate) UnitName() string {
	if name := c.ConsumerName(); c.Profile != General && len(c.Service.Start) == 0 && strings.HasSuffix(name, ".service") {
		return name
	}
	return c.Service.Unit
}

// BootUnit returns the unit that must start after the key is unsealed, or "". A custom reload command
// replaces the profile's unit for reloads, but that unit still reads the key if it exists.
func (c *Certificate) BootUnit() string {
	if c.Service.Unit == "" && len(c.Service.Reload) > 0 && c.profileUnit != "" && hostRoot("").hasUnit(c.profileUnit) {
		return c.profileUnit
	}
	return c.Service.Unit
}

// HasService reports whether the configuration names anything that reads this certificate.
func (c *Certificate) HasService() bool {
	return c.UnitName() != "" || len(c.Service.Start)+len(c.Service.Reload) > 0 || c.Service.Signal != "" || c.Service.Probe != ""
}
