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

// Role is an OpenBao PKI role. Any client with access to the role can obtain certificates for the
// names that it allows.
type Role struct {
	Mount  string         `json:"-"`
	Name   string         `json:"-"`
	Fields map[string]any `json:"-"` // all raw fields, as passed to [ParseRole]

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

	KeyType string `json:"key_type"` // key type that a CSR must use, or "any"
	KeyBits int    `json:"key_bits"` // minimum key size, or 0 for the default
	UsesCN  bool   `json:"use_csr_common_name"`
	UsesSAN bool   `json:"use_csr_sans"`

	Server  bool  `json:"server_flag"`
	Client  bool  `json:"client_flag"`
	TTL     int64 `json:"ttl"`     // in seconds, or 0 for the mount's default
	MaxTTL  int64 `json:"max_ttl"` // in seconds, or 0 for the mount's maximum
	NoStore bool  `json:"no_store"`

	Backdating int64 `json:"not_before_duration"` // in seconds
}

// ParseRole converts the data of OpenBao's response to a role read into a Role.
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

// Path returns the API path of the role.
func (r *Role) Path() string { return r.Mount + "/roles/" + r.Name }

// Host returns the host part of a role name in the format <host>.<program>. It returns "" if the
// name has no dot, because such a role does not belong to a host.
func (r *Role) Host() string {
	host, _, found := strings.Cut(r.Name, ".")
	if !found {
		return ""
	}
	return host
}

// Program returns the program part of a role name in the format <host>.<program>.
func (r *Role) Program() string {
	_, program, _ := strings.Cut(r.Name, ".")
	return program
}

// MaxLifetime returns the larger of the role's ttl and max_ttl. It returns 0 if the role sets
// neither, in which case the mount's limit applies.
func (r *Role) Lifetime() time.Duration { return time.Duration(max(r.TTL, r.MaxTTL)) * time.Second }

// Names returns the DNS names and IP ranges that the role lists. A range of one address is returned
// without its prefix length.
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

// AllowsName reports whether OpenBao would sign a DNS name or IP address under this role.
func (r *Role) Signs(name string) bool {
	if ip, err := netip.ParseAddr(name); err == nil {
		return r.allowsIP(ip)
	}
	if r.AnyName || r.Localhost && (name == "localhost" || name == "localdomain") {
		return true
	}
	return slices.ContainsFunc(r.Domains, func(domain string) bool { return r.domainMatches(domain, name) })
}

// AllowsP256 reports whether the role accepts CSRs with a P-256 key.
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

// BroadGrants describes each setting that makes the role allow more than the literal names and
// addresses that it lists. It returns nil if there is no such setting.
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

// Usages returns the extended key usages that the role grants: "server", "client", or both.
func (r *Role) Usages() (usages []string) {
	if r.Server {
		usages = append(usages, "server")
	}
	if r.Client {
		usages = append(usages, "client")
	}
	return usages
}
