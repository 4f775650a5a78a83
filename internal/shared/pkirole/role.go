// SPDX-License-Identifier: Apache-2.0

package pkirole

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/ryanuber/go-glob"
)

// Role is a PKI role: whoever may use it can have its names signed.
type Role struct {
	Mount  string         `json:"-"`
	Name   string         `json:"-"`
	Fields map[string]any `json:"-"` // all, as [ReadRole] got them

	Domains     []string `json:"allowed_domains"`
	Bare        bool     `json:"allow_bare_domains"`
	Subdomains  bool     `json:"allow_subdomains"`
	Globs       bool     `json:"allow_glob_domains"`
	AnyName     bool     `json:"allow_any_name"`
	Localhost   bool     `json:"allow_localhost"`
	Template    bool     `json:"allowed_domains_template"`
	DisplayName bool     `json:"allow_token_displayname"`

	Addresses   bool     `json:"allow_ip_sans"`
	Networks    []string `json:"allowed_ip_sans_cidr"`
	URIs        []string `json:"allowed_uri_sans"`
	URITemplate bool     `json:"allowed_uri_sans_template"` // see [TTLMarker]
	Others      []string `json:"allowed_other_sans"`

	KeyType string `json:"key_type"` // that a request has to have, or any
	KeyBits int    `json:"key_bits"` // at least; 0: what is usual
	UsesCN  bool   `json:"use_csr_common_name"`
	UsesSAN bool   `json:"use_csr_sans"`

	Server  bool  `json:"server_flag"`
	Client  bool  `json:"client_flag"`
	TTL     int64 `json:"ttl"`     // seconds; 0: the mount's
	MaxTTL  int64 `json:"max_ttl"` // seconds; 0: the mount's
	NoStore bool  `json:"no_store"`

	Backdating int64 `json:"not_before_duration"` // seconds
}

// ReadRole is a PKI role as OpenBao answers it.
func ReadRole(mount, name string, fields map[string]any) (*Role, error) {
	r := &Role{Mount: mount, Name: name, Fields: fields}
	data, err := json.Marshal(fields)
	if err == nil {
		err = json.Unmarshal(data, r)
	}
	if err != nil {
		return nil, fmt.Errorf("PKI role %s/roles/%s: %w", mount, name, err)
	}
	return r, nil
}

// Path is where the role stands.
func (r *Role) Path() string { return r.Mount + "/roles/" + r.Name }

// Host is whose role it is by its name, and Program what of the host asks for it. A role
// whose name has no dot is no host's.
func (r *Role) Host() string {
	host, _, found := strings.Cut(r.Name, ".")
	if !found {
		return ""
	}
	return host
}

// Program is the part of the role's name behind the host.
func (r *Role) Program() string {
	_, program, _ := strings.Cut(r.Name, ".")
	return program
}

// Lifetime is the longest that a certificate of this role lives; 0: as long as the mount
// lets it.
func (r *Role) Lifetime() time.Duration { return time.Duration(max(r.TTL, r.MaxTTL)) * time.Second }

// Names are the names and addresses that the role lists, as a person writes them.
func (r *Role) Names() []string {
	names := slices.Clone(r.Domains)
	if !r.Addresses {
		return names
	}
	for _, network := range r.Networks {
		prefix, err := netip.ParsePrefix(network)
		if err == nil && prefix.IsSingleIP() {
			network = prefix.Addr().String()
		}
		names = append(names, network)
	}
	return names
}

// Signs reports whether the role allows a DNS name or an address, as OpenBao judges it.
func (r *Role) Signs(name string) bool {
	if ip, err := netip.ParseAddr(name); err == nil {
		return r.allowsIP(ip)
	}
	if r.AnyName || r.Localhost && (name == "localhost" || name == "localdomain") {
		return true
	}
	return slices.ContainsFunc(r.Domains, func(domain string) bool { return r.domainMatches(domain, name) })
}

// TakesP256 reports whether the role signs requests of EC keys with 256 bits.
func (r *Role) TakesP256() bool {
	return r.KeyType == "any" || r.KeyType == "ec" && r.KeyBits <= 256
}

func (r *Role) allowsIP(ip netip.Addr) bool {
	if !r.Addresses {
		return false
	}
	return len(r.Networks) == 0 || slices.ContainsFunc(r.Networks, func(network string) bool {
		prefix, err := netip.ParsePrefix(network)
		return err == nil && prefix.Contains(ip)
	})
}

func (r *Role) domainMatches(domain, name string) bool {
	domain, name = strings.ToLower(domain), strings.ToLower(name)
	switch {
	case domain == "":
		return false
	case r.Bare && domain == name:
		return true
	case r.Subdomains && strings.HasSuffix(name, "."+domain):
		return true
	default:
		return r.Globs && strings.Contains(domain, "*") && glob.Glob(domain, name)
	}
}

// Wide says in words what makes the role allow more than the literal names and addresses
// that it lists. One that allows just these has nothing to say.
func (r *Role) Wide() []string {
	var grants []string
	addIf := func(condition bool, format string, args ...any) {
		if condition {
			grants = append(grants, fmt.Sprintf(format, args...))
		}
	}
	addIf(r.AnyName, "any name (allow_any_name)")
	addIf(r.Subdomains && len(r.Domains) > 0, "every name below %s (allow_subdomains)", strings.Join(r.Domains, ", "))
	for _, domain := range r.Domains {
		addIf(r.Globs && strings.Contains(domain, "*"), "every name like %s (allow_glob_domains)", domain)
	}
	addIf(r.Template && strings.Contains(strings.Join(r.Domains, ""), "{{"), "names of the identity that asks (allowed_domains_template)")
	addIf(r.DisplayName, "the name that a token shows (allow_token_displayname)")
	addIf(r.Addresses && len(r.Networks) == 0, "every address (allow_ip_sans without allowed_ip_sans_cidr)")
	for _, network := range r.Networks {
		prefix, err := netip.ParsePrefix(network)
		addIf(r.Addresses && (err != nil || !prefix.IsSingleIP()), "every address of %s", network)
	}
	for _, uri := range r.URIs {
		addIf(strings.Contains(uri, "*"), "every URI like %s (allowed_uri_sans)", uri)
	}
	addIf(len(r.Others) > 0, "other names: %s (allowed_other_sans)", strings.Join(r.Others, ", "))
	return grants
}

// Usages returns what the role's certificates are for: server, client, or both.
func (r *Role) Usages() (usages []string) {
	if r.Server {
		usages = append(usages, "server")
	}
	if r.Client {
		usages = append(usages, "client")
	}
	return usages
}
