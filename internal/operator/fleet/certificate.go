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
)

// Certificate is one that a host may have signed, by a PKI role of its own.
type Certificate struct {
	program.Certificate
	Program string // the word that asks for it
	Host    string
	Names   []string // DNS names and literal addresses
	TTL     time.Duration
}

// Certificates are all that the host may have signed.
func (h *Host) Certificates() []Certificate {
	var certs []Certificate
	for _, p := range h.Programs {
		for _, c := range p.Certificates {
			certs = append(certs, Certificate{Certificate: c, Program: p.Word, Host: h.Name, Names: h.namesFor(c, p.Names), TTL: h.TTL})
		}
	}
	return certs
}

// namesFor returns the listed names. Keylime's servers are also reached at the host's address
// and on the loopback.
func (h *Host) namesFor(c program.Certificate, listed []string) []string {
	if c.Keylime && c.Usage == program.Server {
		listed = Union(listed, cmp.Or(h.Address, "localhost"), "localhost", "127.0.0.1", "::1")
	}
	return slices.Clone(listed)
}

// Fields are the certificate's PKI role as OpenBao reads it back. All that keeps hosts apart
// is given: what OpenBao takes for a field that is left out allows more.
func (c Certificate) Fields() map[string]any {
	fields := nameFields(c.Names)
	lifetime := int64(c.TTL / time.Second)
	maps.Copy(fields, map[string]any{
		"allow_bare_domains": true, "enforce_hostnames": true, "cn_validations": []string{"hostname"},
		"allow_subdomains": false, "allow_glob_domains": false, "allow_wildcard_certificates": false,
		"allow_localhost": false, "allow_any_name": false,
		"allowed_uri_sans": []string{}, "allowed_other_sans": []string{},
		"server_flag": slices.Contains(c.Usages(), program.Server), "client_flag": slices.Contains(c.Usages(), program.Client),
		"code_signing_flag": false, "email_protection_flag": false,
		"key_type": "ec", "key_bits": int64(256), "key_usage": []string{"DigitalSignature"},
		"ttl": lifetime, "max_ttl": lifetime, "not_before_duration": int64(60),
		"not_after_bound": "forbid", "not_before_bound": "forbid",
		"no_store": false, "generate_lease": false,
	})
	if c.TTL > pkirole.DefaultTTL { // max_ttl enforces a shorter lifetime, also for older agents
		fields[pkirole.TTLMarker] = true
	}
	return fields
}

// nameFields are those of a PKI role that say which names it allows.
func nameFields(names []string) map[string]any {
	domains, networks := []string{}, []string{}
	for _, name := range names {
		if ip, err := netip.ParseAddr(name); err == nil {
			name += "/" + strconv.Itoa(ip.BitLen())
		}
		if _, err := netip.ParsePrefix(name); err == nil { // also one that omen did not write
			networks = append(networks, name)
		} else {
			domains = append(domains, name)
		}
	}
	// An empty list of networks allows every address.
	return map[string]any{"allowed_domains": domains, "allow_ip_sans": len(networks) > 0, "allowed_ip_sans_cidr": networks}
}
