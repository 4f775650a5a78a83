// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/quarantine"
	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/program"
)

// OpenBao finds the hosts that an OpenBao knows, and the names that each may have.
func OpenBao(bao *openbao.Client, wish Wish) *Found {
	f, hosts := &Found{Servers: Servers(bao)}, bao.Hosts()
	if len(hosts) > 0 { // a file without some of their programs would have omen apply --prune delete those
		bao.Fail(bao.CheckPKI())
	}
	named := bao.RolesOf(hosts)
	policies := openbao.Each(hosts, func(h openbao.Host) openbao.Rules { return bao.Policy(attest.HostPolicy(h.Name)) })
	for i, known := range hosts {
		h := f.enrolled(known, granted(bao, policies[i], named[known.Name]), wish)
		h.Secrets, h.Quarantine = fleet.SecretsIn(policies[i], h.Name), h.Names["tenant"] != nil && policies[i].Write(quarantine.Path(bao.Auth))
		if r := known.Reported(); r != nil && len(r.SystemRoots) > 0 {
			f.remark("%s reports the root in its system trust store: add trust = %s to keep that", h.Name, map[bool]string{false: "true", true: `"any name"`}[r.TrustsAnyName])
		}
		f.keylime(h, known.Reported())
		f.Hosts = append(f.Hosts, h)
	}
	f.sayShared()
	return f
}

// keylime takes a host's Keylime settings from its report, which may be nil. The report has no runtime
// policy, and attest = true would ask for less than the host may have now.
func (f *Found) keylime(h *Host, r *report.Report) {
	if r == nil {
		return
	}
	pulls := h.Names["agent"] != nil
	h.PushAgent = r.HasPushAgent() && !pulls && h.Names["verifier"] == nil && h.Names["tenant"] == nil
	if version := r.KeylimeSettings[program.KeyAgentVersion]; pulls && program.CheckAgentVersion(version) == nil {
		h.AgentVersion = version
	}
	if pulls && r.KeylimeSettings[program.KeyAddress] != "" || h.PushAgent && r.KeylimeSettings[program.KeyVerifier] != "" {
		f.remark("%s was configured for attestation: add attest with the name of its runtime policy to keep that", h.Name)
	}
}

// granted adds the PKI roles that a host's policy lets it use, whatever their names are.
func granted(bao *openbao.Client, policy openbao.Rules, roles []*pkirole.Role) []*pkirole.Role {
	for _, rule := range policy {
		mount, name, _ := strings.Cut(rule.Path, "/sign/")
		known := slices.ContainsFunc(roles, func(r *pkirole.Role) bool { return r.Mount == mount && r.Name == name })
		if name != "" && !known && slices.Contains(bao.PKI, mount) && rule.Literal() && rule.Writes() {
			roles = fleet.Minus(append(roles, bao.Role(mount, name)), nil)
		}
	}
	return roles
}

// Servers returns the addresses at which hosts reach an OpenBao: those of its join document, else
// those at which the auth method lets them log in, else the operator's own.
func Servers(bao *openbao.Client) (all []string) {
	if f := bao.Fleet(); f.Digest != "" {
		return f.Addresses
	}
	for _, audience := range bao.Config().Audiences {
		address, _, _ := strings.Cut(audience, "|")
		all = fleet.Union(all, address)
	}
	if len(all) == 0 {
		return []string{bao.Address}
	}
	return all
}

// enrolled is a host of the auth method. Its TPM is named where it has not logged in yet:
// of others OpenBao knows it, and omen replace may change it.
func (f *Found) enrolled(known openbao.Host, roles []*pkirole.Role, wish Wish) *Host {
	h := &Host{Name: known.Name, Enforce: len(known.PCRDigests) > 0}
	if known.LastSeen.IsZero() && len(known.TPMIDs) > 0 {
		h.TPM = known.TPMIDs[0]
	}
	for _, role := range roles {
		f.role(h, role, wish)
	}
	return h
}

// role gives the host what a PKI role lists. In a role of Keylime's, an address is the host's own.
func (f *Found) role(h *Host, role *pkirole.Role, wish Wish) {
	if wide := role.Wide(); len(wide) > 0 {
		f.remark("%s: %s allows %s; a fleet file can only list literal names", h.Name, role.Path(), strings.Join(wide, ", "))
	}
	words := wordsFor(role)
	if !role.Server && len(words) == 0 {
		f.remark("%s: %s is for a client certificate of an unknown program and is not changed", h.Name, role.Path())
		return
	}
	f.lives(h, role)
	for _, listed := range role.Names() {
		switch name, wrong := fleet.Literal(listed); {
		case wrong != "" || !role.Signs(name) || fleet.Everywhere(name):
		case !fleet.IsAddress(name) || !isKeylime(words):
			h.add(cmp.Or(words[name], words[""], wish.Program), name)
		case h.Address == "" || h.Address == name:
			h.Address = name
		default:
			f.remark("%s: using %s as the address, not %s", h.Name, h.Address, name)
		}
	}
}

func isKeylime(words map[string]string) bool {
	for _, word := range words {
		if p, known := program.Find(word); known && p.Certificates[0].Keylime {
			return true
		}
	}
	return false
}

// wordsFor says which program shows a name of a role: at "" the one of all of them, if the
// role is called after it, or else those of Keylime's that are called as what they are, as
// verifier.keylime.example.test.
func wordsFor(role *pkirole.Role) map[string]string {
	words := map[string]string{}
	for _, word := range program.Words() {
		p, _ := program.Find(word)
		if slices.ContainsFunc(p.Certificates, func(c program.Certificate) bool { return c.Name == role.Program() }) {
			words[""] = word
			return words
		}
	}
	for _, domain := range role.Domains {
		if all := programsIn(domain); len(all) == 1 && strings.Contains(domain, keylime) {
			words[strings.ToLower(domain)] = all[0]
		}
	}
	return words
}

// lives takes over how long certificates live, where that is the same for all of a host.
func (f *Found) lives(h *Host, role *pkirole.Role) {
	ttl := time.Duration(cmp.Or(role.TTL, role.MaxTTL)) * time.Second
	switch {
	case ttl == 0 || ttl == h.TTL:
	case !fleet.ValidTTL(ttl) || h.TTL != 0:
		f.remark("%s: certificates of %s are valid for %s", h.Name, role.Path(), fleet.Lifetime(ttl))
	default:
		h.TTL = ttl
	}
}
