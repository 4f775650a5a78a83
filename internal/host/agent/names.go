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
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/issuer"
)

// roleNames are the names that a PKI role has for a certificate. They are remembered, so that
// status needs no login.
type roleNames struct {
	Role    string       `json:"role"` // path of the PKI role
	Read    time.Time    `json:"read"`
	DNS     []string     `json:"dns"` // the common name first
	IP      []netip.Addr `json:"ip,omitempty"`
	Missing string       `json:"missing,omitempty"` // why the last reading gave none; DNS and IP are older then

	TTL time.Duration `json:"ttl,omitempty"` // from fleet.toml; 0 if the role does not pass one on
}

// errUnnamed marks a PKI role without names for a certificate. The installed certificate stays.
var errUnnamed = errors.New("gives no names for the certificate")

// Unnamed reports that a certificate had no names, and that no set was rolled back.
func Unnamed(err error) bool { return errors.Is(err, errUnnamed) && !NotServed(err) }

// Named returns a certificate with the names that its PKI role has now, and remembers them. It
// returns c itself if that has its own names, and with an error.
func (a *Agent) Named(ctx context.Context, session *bao.Session, c *config.Certificate) (*config.Certificate, error) {
	if !c.NamesFromRole() {
		return c, nil
	}
	role, err := a.bao.ReadPKIRole(ctx, session, c.Path, c.PKIRole(session.Host))
	if err != nil && !Refused(err) {
		return c, err
	}
	var found roleNames
	if err == nil {
		found, err = literal(role)
		found.TTL = role.FleetTTL()
	}
	found.Role, found.Read = c.Path+"/roles/"+c.PKIRole(session.Host), a.now()
	if err != nil {
		err = fmt.Errorf("PKI role %s %w: %w", found.Role, errUnnamed, err)
		old := a.recall().Names[c.Name]
		found.DNS, found.IP, found.Missing = old.DNS, old.IP, err.Error()
		found.TTL = old.TTL
	}
	if !a.tpm.LookOnly {
		a.remember(func(m *memory) { put(&m.Names, c.Name, found) })
	}
	if err != nil {
		return c, err
	}
	return found.of(c), nil
}

// literal returns the names and addresses that a PKI role lists. A role that allows more than it
// lists does not say which names are this host's.
func literal(r *pkirole.Role) (found roleNames, err error) {
	switch {
	case r.AnyName:
		return found, unlisted("it allows any name (allow_any_name)")
	case r.Subdomains:
		return found, unlisted("it allows every name below those that it lists (allow_subdomains)")
	case r.Template:
		return found, unlisted("its names are templates (allowed_domains_template)")
	case len(r.Domains)+len(r.Networks) > issuer.MaxNames:
		return found, unlisted("%d names and addresses, at most %d", len(r.Domains)+len(r.Networks), issuer.MaxNames)
	case r.Addresses:
		for _, text := range r.Networks {
			one, err := netip.ParsePrefix(text)
			if err != nil || !one.IsSingleIP() {
				return found, unlisted("%.50q is not one address", text)
			}
			found.IP = appendNew(found.IP, one.Addr().Unmap())
		}
	}
	for _, name := range r.Domains {
		found.DNS = appendNew(found.DNS, strings.ToLower(name))
	}
	err = found.arrange(r.Bare)
	return found, err
}

// appendNew appends a value unless the list has it.
func appendNew[T comparable](list []T, value T) []T {
	if slices.Contains(list, value) {
		return list
	}
	return append(list, value)
}

// unlisted returns the error of a role that does not list names, with its remedy.
func unlisted(format string, args ...any) error {
	return errhint.Errorf("list each name and address of the host in allowed_domains and allowed_ip_sans_cidr, with allow_bare_domains=true; or give common_name in agent.toml", format, args...)
}

// arrange puts the common name first: a name that is not every host's, and short enough.
func (n *roleNames) arrange(signed bool) error {
	at := slices.IndexFunc(n.DNS, func(name string) bool { return name != "localhost" && len(name) <= 64 })
	switch {
	case at < 0:
		return unlisted("it lists only localhost, or only names of more than 64 characters")
	case !signed:
		return unlisted("it does not sign the names that it lists (allow_bare_domains)")
	}
	first := n.DNS[at]
	n.DNS = slices.Insert(slices.Delete(n.DNS, at, at+1), 0, first)
	asked := issuer.Request{Name: "role", CommonName: first, DNS: n.DNS, IP: n.IP, Usage: issuer.ServerAuth, TTL: issuer.MinTTL}
	if err := asked.Check(); err != nil {
		return unlisted("%w", errors.Unwrap(err))
	}
	return nil
}

// of returns the certificate with this lifetime and these names, if there are any.
func (n roleNames) of(c *config.Certificate) *config.Certificate {
	c = c.WithFleetTTL(n.TTL)
	if len(n.DNS) == 0 {
		return c
	}
	return c.Named(n.DNS[0], n.DNS[1:], n.IP)
}

// exceed reports that an installed certificate lacks one of the names. A name that the role has
// lost stays until the regular renewal.
func (n roleNames) exceed(leaf *install.Inspected) bool {
	if leaf == nil || n.Missing != "" {
		return false
	}
	return slices.ContainsFunc(n.DNS, func(name string) bool { return !slices.Contains(leaf.DNSNames, name) }) ||
		slices.ContainsFunc(n.IP, func(ip netip.Addr) bool { return !slices.Contains(leaf.Addresses, ip.String()) })
}

// roleNames returns the remembered names of the certificates that have none of their own. For the
// others it returns only the lifetime.
func (a *Agent) roleNames(m *memory) (names map[string]roleNames) {
	for _, c := range a.config.Certificates {
		found, known := m.Names[c.Name]
		switch {
		case known && c.NamesFromRole():
			put(&names, c.Name, found)
		case known && readsRoleForTTL(&c):
			put(&names, c.Name, roleNames{TTL: found.TTL})
		}
	}
	return names
}
