// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"fmt"
	"net/url"
	"slices"

	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/wildcard"
)

// Coverage knows the names that a wildcard must not cover. The zero value is ready to use.
type Coverage struct {
	byWildcard map[string][]CoveredName
}

// A CoveredName is a DNS name that a wildcard would let its holder impersonate.
type CoveredName struct {
	Name string
	Host string // "" for OpenBao's address
	// Critical is set for OpenBao's address and for Keylime's servers. No host's wildcard may cover
	// them, not even with "shared".
	Critical bool
}

// String names the name and its owner.
func (n CoveredName) String() string {
	switch {
	case n.Host == "":
		return "OpenBao's address " + n.Name
	case n.Critical:
		return "the Keylime server " + n.Name
	}
	return fmt.Sprintf("%s, which belongs to host %s", n.Name, n.Host)
}

// Hint returns the remedy for the conflict.
func (n CoveredName) Hint() string {
	const narrow = "replace the wildcard with exact names, or with a wildcard for another domain"
	if n.Critical {
		return narrow
	}
	return narrow + `. If both hosts may use ` + n.Name + `, list it in "shared"`
}

// AddServers records OpenBao's addresses.
func (c *Coverage) AddServers(addresses []string) {
	for _, address := range addresses {
		if u, err := url.Parse(address); err == nil {
			c.add(CoveredName{Name: u.Hostname(), Critical: true})
		}
	}
}

// AddCertificate records the names in a host's certificate.
func (c *Coverage) AddCertificate(host, certificate string, names []string, isShared func(name string) bool) {
	isCritical := certificate == "verifier" || certificate == "registrar"
	for _, name := range names {
		if isCritical || !isShared(name) {
			c.add(CoveredName{name, host, isCritical})
		}
	}
}

func (c *Coverage) add(n CoveredName) {
	covering := wildcard.For(n.Name)
	if covering == "" {
		return
	}
	if c.byWildcard == nil {
		c.byWildcard = map[string][]CoveredName{}
	}
	c.byWildcard[covering] = append(c.byWildcard[covering], n)
}

// Conflict returns a name that forbids host to have the given wildcard. It prefers a critical name,
// because "shared" cannot resolve that conflict. If name is no wildcard, there is no conflict.
func (c *Coverage) Conflict(host, name string) (CoveredName, bool) {
	covered := c.byWildcard[name]
	i := slices.IndexFunc(covered, func(n CoveredName) bool { return n.Critical })
	if i < 0 {
		i = slices.IndexFunc(covered, func(n CoveredName) bool { return n.Host != host })
	}
	if i < 0 {
		return CoveredName{}, false
	}
	return covered[i], true
}

// Coverage returns the names in the file.
func (f *Fleet) Coverage() *Coverage {
	c := new(Coverage)
	c.AddServers(f.Servers)
	for _, h := range f.Hosts {
		for _, cert := range h.Certificates() {
			c.AddCertificate(h.Name, cert.Name, cert.Names, f.IsShared)
		}
	}
	return c
}

// checkWildcards rejects a wildcard for Keylime, and a wildcard that covers another name in the file.
func (p *parser) checkWildcards() {
	coverage := p.fleet.Coverage()
	for _, h := range p.fleet.Hosts {
		if p.hasGivenUp() {
			return
		}
		for _, program := range h.Programs {
			for _, name := range lists.Filter(program.Names, wildcard.Is) {
				if program.Certificates[0].Keylime {
					p.Add(h.LineOf(program.Name), "list the exact name", "%s: Keylime's certificates cannot have the wildcard %s", program.Name, name)
				} else if covered, found := coverage.Conflict(h.Name, name); found {
					p.Add(h.LineOf(program.Name), covered.Hint(), "%s: %s covers %s", program.Name, name, covered)
				}
			}
		}
	}
}
