// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/wildcard"
)

// Certificate describes a certificate that a host is allowed to request. Each has its own PKI role.
type Certificate struct {
	program.Certificate
	Program string // name of the program that uses the certificate
	Host    string
	Names   []string // DNS names and IP addresses
	TTL     time.Duration
}

// Certificates returns all certificates that the host is allowed to request.
func (h *Host) Certificates() []Certificate {
	var certs []Certificate
	for _, p := range h.Programs {
		for _, c := range p.Certificates {
			certs = append(certs, Certificate{Certificate: c, Program: p.Name, Host: h.Name, Names: h.namesFor(c, p.Names), TTL: cmp.Or(p.TTL, h.TTL)})
		}
	}
	return certs
}

// namesFor returns the names for certificate c. These are the listed names and, for Keylime's
// servers, also the host's address and the loopback names.
func (h *Host) namesFor(c program.Certificate, listed []string) []string {
	if c.Keylime && c.Usage == program.UsageServer {
		listed = lists.Union(listed, cmp.Or(h.Address, "localhost"), "localhost", "127.0.0.1", "::1")
	}
	return slices.Clone(listed)
}

// RoleFields returns the fields of the certificate's PKI role, in the representation that OpenBao
// returns. It sets every field that isolates hosts from each other, because OpenBao's defaults for
// omitted fields are more permissive.
func (c Certificate) RoleFields() map[string]any {
	fields := NameFields(c.Names)
	lifetime := int64(c.TTL / time.Second)
	maps.Copy(fields, map[string]any{
		"allow_bare_domains": true, "enforce_hostnames": true, "cn_validations": []string{"hostname"},
		"allow_subdomains": false, "allow_glob_domains": false, "allow_wildcard_certificates": slices.ContainsFunc(c.Names, wildcard.Is),
		"allow_localhost": false, "allow_any_name": false,
		"allowed_uri_sans": []string{}, "allowed_other_sans": []string{},
		"server_flag": slices.Contains(c.Usages(), program.UsageServer), "client_flag": slices.Contains(c.Usages(), program.UsageClient),
		"code_signing_flag": false, "email_protection_flag": false,
		"key_type": "ec", "key_bits": int64(256), "key_usage": []string{"DigitalSignature"},
		"ttl": lifetime, "max_ttl": lifetime, "not_before_duration": int64(60),
		"not_after_bound": "forbid", "not_before_bound": "forbid",
		"no_store": false, "generate_lease": false,
	})
	// Only a lifetime above the default needs the TTL marker. max_ttl enforces a shorter lifetime.
	if c.TTL > pkirole.DefaultTTL {
		fields[pkirole.TTLMarker] = true
	}
	return fields
}

// NameFields returns the PKI role fields that allow the given DNS names and IP addresses.
func NameFields(names []string) map[string]any {
	domains, networks := []string{}, []string{}
	for _, name := range names {
		if ip, err := netip.ParseAddr(name); err == nil {
			name += "/" + strconv.Itoa(ip.BitLen())
		}
		if _, err := netip.ParsePrefix(name); err == nil { // a CIDR network, which an operator may have added
			networks = append(networks, name)
		} else {
			domains = append(domains, name)
		}
	}
	// An empty allowed_ip_sans_cidr allows every address, so allow_ip_sans must be false in that
	// case.
	return map[string]any{"allowed_domains": domains, "allow_ip_sans": len(networks) > 0, "allowed_ip_sans_cidr": networks}
}
