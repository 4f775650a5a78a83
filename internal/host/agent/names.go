// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/wildcard"
	"funlab.casa/omen/issuer"
)

// roleNames holds the DNS names and IP addresses that a PKI role allows for a certificate. The
// agent caches them in the state file, so that "omen-agent status" needs no login.
type roleNames struct {
	Role string       `json:"role"` // path of the PKI role
	Read time.Time    `json:"read"`
	DNS  []string     `json:"dns"` // the common name comes first
	IP   []netip.Addr `json:"ip,omitempty"`
	// Missing explains why the last read of the role found no names. If it is set, DNS and IP are
	// from an earlier read.
	Missing string `json:"missing,omitempty"`

	TTL time.Duration `json:"ttl,omitempty"` // TTL from fleet.toml; 0 if the role does not specify it
}

// errNoNames means that a PKI role lists no usable names for a certificate. The installed
// certificate stays in place.
var errNoNames = errors.New("lists no usable names for the certificate")

// IsMissingNames reports whether err means that a PKI role had no names for a certificate. It
// returns false if a reload or probe has failed too.
func IsMissingNames(err error) bool { return errors.Is(err, errNoNames) && !IsNotServed(err) }

// ResolveNames returns a copy of c with the names that its PKI role currently lists, and caches
// those names. It returns c unchanged if agent.toml sets the names, or if there is an error.
func (a *Agent) ResolveNames(ctx context.Context, session *bao.Session, c *config.Certificate) (*config.Certificate, error) {
	if !c.NamesFromRole() {
		return c, nil
	}
	if err := checkRestrictionFor(session, c); err != nil {
		return c, err
	}
	role, err := a.bao.ReadPKIRole(ctx, session, c.Path, c.PKIRole(session.Host))
	if err != nil && !IsRejected(err) {
		return c, err
	}
	var names roleNames
	if err == nil {
		names, err = listedNames(role)
		names.TTL = role.FleetTTL()
	}
	if err == nil {
		err = checkWildcards(c, role)
	}
	names.Role = c.Path + "/roles/" + c.PKIRole(session.Host)
	names.Read = a.now()
	if err != nil {
		err = fmt.Errorf("PKI role %s %w: %w", names.Role, errNoNames, err)
		old := a.loadState().Names[c.Name]
		names.DNS = old.DNS
		names.IP = old.IP
		names.Missing = err.Error()
		names.TTL = old.TTL
	}
	if !a.tpm.LookOnly {
		a.updateStateOrWarn(func(saved *stateFile) { setMapEntry(&saved.Names, c.Name, names) })
	}
	if err != nil {
		return c, err
	}
	return names.applyTo(c), nil
}

// listedNames returns the DNS names and IP addresses that a PKI role lists. It fails if the role
// also allows unlisted names, such as subdomains. Such a role does not show which names belong to
// this host.
func listedNames(r *pkirole.Role) (names roleNames, err error) {
	switch {
	case r.AllowAnyName:
		return names, roleNamesError("it allows any name (allow_any_name)")
	case r.AllowSubdomains:
		return names, roleNamesError("it allows all subdomains of its names (allow_subdomains)")
	case r.DomainsTemplate:
		return names, roleNamesError("its names are templates (allowed_domains_template)")
	case len(r.Domains)+len(r.AllowedCIDRs) > issuer.MaxNames:
		return names, roleNamesError("it lists %d names and addresses, but at most %d are allowed", len(r.Domains)+len(r.AllowedCIDRs), issuer.MaxNames)
	case r.AllowIPSANs:
		for _, text := range r.AllowedCIDRs {
			prefix, err := netip.ParsePrefix(text)
			if err != nil || !prefix.IsSingleIP() {
				return names, roleNamesError("%.50q is not a single IP address", text)
			}
			names.IP = appendUnique(names.IP, prefix.Addr().Unmap())
		}
	}
	for _, name := range r.Domains {
		names.DNS = appendUnique(names.DNS, strings.ToLower(name))
	}
	err = names.chooseCommonName(r.AllowBareDomains)
	return names, err
}

// checkWildcards rejects a role with a wildcard that it would not sign, or that is only a pattern for other
// names. Keylime's certificates take no wildcard, because each identifies one party.
func checkWildcards(c *config.Certificate, r *pkirole.Role) error {
	for _, name := range r.Domains {
		switch {
		case !wildcard.Is(name):
		case c.Profile != config.General:
			return errhint.Errorf(`remove the wildcard from the role, or run "omen apply --prune"`, "%.100q is a wildcard, which Keylime's certificates cannot have", name)
		case !slices.Contains(r.Wildcards(), strings.ToLower(name)):
			return errhint.Errorf(`list the wildcard in fleet.toml or remove it from the role, and run "omen apply"`,
				"%.100q is a wildcard, which needs allow_wildcard_certificates=true and allow_glob_domains=false", name)
		}
	}
	return nil
}

// appendUnique appends value to list unless list already contains it.
func appendUnique[T comparable](list []T, value T) []T {
	if slices.Contains(list, value) {
		return list
	}
	return append(list, value)
}

// roleNamesError returns an error, with a hint, for a role that does not list usable names.
func roleNamesError(format string, args ...any) error {
	return errhint.Errorf("list each name and address of the host in the role's allowed_domains and allowed_ip_sans_cidr, and set allow_bare_domains=true. Alternatively, set common_name in agent.toml", format, args...)
}

// chooseCommonName moves the common name to the front of n.DNS, and validates the names. The common
// name is the first name that is not localhost and has at most 64 characters.
func (n *roleNames) chooseCommonName(allowsBareDomains bool) error {
	i := slices.IndexFunc(n.DNS, func(name string) bool { return name != "localhost" && len(name) <= 64 })
	switch {
	case i < 0:
		return roleNamesError("it lists only localhost, or only names of more than 64 characters")
	case !allowsBareDomains:
		return roleNamesError("it does not sign the names that it lists (allow_bare_domains)")
	}
	first := n.DNS[i]
	n.DNS = slices.Insert(slices.Delete(n.DNS, i, i+1), 0, first)
	request := issuer.Request{Name: "role", CommonName: first, DNS: n.DNS, IP: n.IP, Usage: issuer.ServerAuth, TTL: issuer.MinTTL, AllowWildcards: true}
	if err := request.Check(); err != nil {
		return roleNamesError("%w", errors.Unwrap(err))
	}
	return nil
}

// applyTo returns c with the TTL from n, and with the names from n if n has any.
func (n roleNames) applyTo(c *config.Certificate) *config.Certificate {
	c = c.WithFleetTTL(n.TTL)
	if len(n.DNS) == 0 {
		return c
	}
	return c.WithNames(n.DNS[0], n.DNS[1:], n.IP)
}

// anyMissingFrom reports whether leaf lacks any of the names in n. It ignores extra names in leaf,
// so a name that was removed from the role stays in the certificate until the next regular renewal.
func (n roleNames) anyMissingFrom(leaf *install.Inspected) bool {
	if leaf == nil || n.Missing != "" {
		return false
	}
	return slices.ContainsFunc(n.DNS, func(name string) bool { return !slices.Contains(leaf.DNSNames, name) }) ||
		slices.ContainsFunc(n.IP, func(ip netip.Addr) bool { return !slices.Contains(leaf.Addresses, ip.String()) })
}

// cachedRoleNames returns the cached role data, keyed by certificate name. If agent.toml sets the
// names of a certificate, its entry contains only the TTL.
func (a *Agent) cachedRoleNames(saved *stateFile) (names map[string]roleNames) {
	for _, c := range a.config.Certificates {
		cached, ok := saved.Names[c.Name]
		switch {
		case ok && c.NamesFromRole():
			setMapEntry(&names, c.Name, cached)
		case ok && readsRoleForTTL(&c):
			setMapEntry(&names, c.Name, roleNames{TTL: cached.TTL})
		}
	}
	return names
}
