// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"time"
)

// exitUnfinished is the exit code of a revocation that leaves certificates to the operator.
const exitUnfinished = 10

func (c *command) revokes(h *host) bool { return c.has("--revoke") && c.has(h.Name) }

// checkBlocked tries each host's own login after a quarantine or a removal. Only the named host may
// have lost its login.
func (r *run) checkBlocked(c *command) (messages []string) {
	if !c.has("quarantine") && !c.has("remove") {
		return nil
	}
	for _, h := range r.hosts {
		isNamed := c.has(h.Name)
		_, refusal := r.logIn(h)
		switch {
		case isNamed && refusal == "":
			messages = append(messages, h.Name+" has logged in")
		case isNamed && refusal != "host-disabled":
			messages = append(messages, fmt.Sprintf("OpenBao refuses %s only by the rule %s", h.Name, refusal))
		case !h.mayBeRefused && refusal != "":
			messages = append(messages, fmt.Sprintf("OpenBao also refuses %s, by the rule %s", h.Name, refusal))
		}
	}
	return messages
}

func (r *run) checkRevoked(c *command) (messages []string) {
	index := slices.IndexFunc(r.hosts, c.revokes)
	if index < 0 {
		return nil
	}
	if c.code != 0 && c.code != exitUnfinished {
		return []string{fmt.Sprintf("the command has exited with %d", c.code)}
	}
	h := r.hosts[index]
	revoked, listed := r.revocationClaims(c)
	for _, serial := range revoked {
		if !c.after.revoked[serial] {
			messages = append(messages, serial+" is not on the CRL")
		}
	}
	installed := slices.Collect(maps.Values(c.before.hosts[h].installed))
	for serial, held := range h.held {
		isSuperseded := !slices.ContainsFunc(installed, held.Equal)
		isRelated := sharesName(held, installed)
		switch {
		case c.after.revoked[serial], time.Now().After(held.NotAfter):
		case isSuperseded && r.haveAllMoved(held.DNSNames, h):
		case !isRelated && !c.has("--json"): // the text may shorten its list of such certificates
		case !slices.Contains(listed, serial):
			messages = append(messages, fmt.Sprintf("%s has held %s for %v, which is neither on the CRL nor listed", h.Name, serial, held.DNSNames))
		case isRelated && c.code == 0:
			messages = append(messages, fmt.Sprintf("%s for %v stays valid, but the exit code is 0", serial, held.DNSNames))
		}
	}
	return messages
}

func sharesName(c *x509.Certificate, others []*x509.Certificate) bool {
	return slices.ContainsFunc(others, func(other *x509.Certificate) bool {
		return slices.ContainsFunc(c.DNSNames, func(name string) bool { return slices.Contains(other.DNSNames, name) })
	})
}

// haveAllMoved reports whether fleet.toml gives each name only to other hosts.
func (r *run) haveAllMoved(names []string, from *host) bool {
	for _, name := range names {
		hasName := func(h *host) bool { return r.certificateFor(h, name) != "" }
		if hasName(from) || !slices.ContainsFunc(r.hosts, hasName) {
			return false
		}
	}
	return true
}

func (r *run) checkOthersNotRevoked(c *command) (messages []string) {
	for h, before := range c.before.hosts {
		if c.revokes(h) {
			continue
		}
		for certificate, installed := range before.installed {
			if serial := serialOf(installed); c.after.revoked[serial] && !c.before.revoked[serial] {
				messages = append(messages, fmt.Sprintf("%s has lost its certificate %s, %s", h.Name, certificate, serial))
			}
		}
	}
	return messages
}
