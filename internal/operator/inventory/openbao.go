// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/quarantine"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/wildcard"
)

// FromOpenBao imports the hosts that are enrolled in OpenBao, and the names that each host may
// request.
func FromOpenBao(bao *openbao.Client, defaults Defaults) *Inventory {
	inv := &Inventory{Servers: ServerAddresses(bao)}
	hosts := bao.Hosts()
	// Fail if a PKI mount is unreadable. The file would lack some programs, and "omen apply
	// --prune" would then delete them.
	if len(hosts) > 0 {
		bao.Fail(bao.CheckPKI())
	}
	rolesByHost := bao.RolesOf(hosts)
	policies := openbao.ParallelMap(hosts, func(h openbao.Host) openbao.Rules { return bao.Policy(attest.HostPolicy(h.Name)) })
	for i, record := range hosts {
		roles, _ := bao.SplitRoles(rolesByHost[record.Name])
		h := inv.importHost(record, addGrantedRoles(bao, policies[i], roles), policies[i], defaults)
		h.Secrets = planner.SecretsInPolicy(policies[i], h.Name)
		h.Quarantine = h.Names["tenant"] != nil && policies[i].AllowsWrite(quarantine.Path(bao.AuthPath))
		if r := record.LastReport(); r != nil && len(r.SystemRoots) > 0 {
			trust := "true"
			if r.TrustsAnyName {
				trust = `"any name"`
			}
			inv.warnf("%s has the root in its system trust store. To keep it there, add trust = %s", h.Name, trust)
		}
		if r := record.LastReport(); r != nil && r.SettingsDigest != "" {
			inv.warnf(`%s has settings that OpenBao does not store. Before you prune, copy them from its agent.toml. Its /etc/omen-agent/joined/settings.json lists them`, h.Name)
		}
		h.importKeylimeReport(record.LastReport())
		inv.Hosts = append(inv.Hosts, h)
	}
	inv.importAttestation(bao)
	inv.warnAboutSharedNames()
	return inv
}

// addGrantedRoles appends to roles every PKI role that policy allows signing with, regardless of
// the role's name.
func addGrantedRoles(bao *openbao.Client, policy openbao.Rules, roles []*pkirole.Role) []*pkirole.Role {
	for _, rule := range policy {
		mount, name, _ := strings.Cut(rule.Path, "/sign/")
		known := slices.ContainsFunc(roles, func(r *pkirole.Role) bool { return r.Mount == mount && r.Name == name })
		if name != "" && !known && slices.Contains(bao.PKIMounts, mount) && rule.IsLiteral() && rule.AllowsWrite() {
			roles = lists.Subtract(append(roles, bao.Role(mount, name)), nil)
		}
	}
	return roles
}

// ServerAddresses returns the addresses at which hosts reach OpenBao. It prefers the addresses in
// the join document, then the audiences that the auth method accepts, and finally the address that
// the operator uses.
func ServerAddresses(bao *openbao.Client) (addresses []string) {
	if f := bao.Fleet(); f.Digest != "" {
		return f.Addresses
	}
	for _, audience := range bao.Config().Audiences {
		address, _, _ := strings.Cut(audience, "|")
		addresses = lists.Union(addresses, address)
	}
	if len(addresses) == 0 {
		return []string{bao.Address}
	}
	return addresses
}

// importHost converts a host record and its PKI roles. It includes the TPM ID only if the host has
// not logged in yet. For other hosts, OpenBao already has the ID, and "omen replace-tpm" may change it.
func (inv *Inventory) importHost(record openbao.Host, roles []*pkirole.Role, policy openbao.Rules, defaults Defaults) *Host {
	h := &Host{Name: record.Name, EnforceBoot: len(record.PCRDigests) > 0, SignedBoot: record.SignedBoot}
	h.LoginKey = record.LoginKey
	if record.LastSeen.IsZero() && len(record.TPMIDs) > 0 {
		h.TPM = record.TPMIDs[0]
	}
	for _, role := range roles {
		inv.importRole(h, role, policy, defaults)
	}
	return h
}

// importRole adds the names that a PKI role allows to the host. An IP address in a Keylime role
// becomes the host's address instead.
func (inv *Inventory) importRole(h *Host, role *pkirole.Role, policy openbao.Rules, defaults Defaults) {
	if broadGrants := role.BroadGrants(); len(broadGrants) > 0 {
		inv.warnf("%s: %s allows %s, but a fleet file can list only exact names", h.Name, role.Path(), strings.Join(broadGrants, ", "))
	}
	programs := programsForRole(role)
	if role.Host() == h.Name && program.CheckName(role.Program()) == nil && planner.GrantsRole(policy, role.Path()) {
		programs = map[string]string{"": role.Program()} // includes custom profiles
	}
	if !role.Server && len(programs) == 0 {
		inv.warnf("%s: %s is for a client certificate with an unknown profile, and stays unchanged", h.Name, role.Path())
		return
	}
	inv.importTTL(h, role)
	for _, listed := range role.Names() {
		switch name, problem := fleet.NormalizeCertificateName(listed); {
		case problem != "" || !role.AllowsName(name) || fleet.IsLoopback(name):
		case wildcard.Is(name) && (!slices.Contains(role.Wildcards(), name) || hasKeylimeProgram(programs)):
		case !fleet.IsIPAddress(name) || !hasKeylimeProgram(programs):
			h.addNames(cmp.Or(programs[name], programs[""], defaults.Program), name)
		case h.Address == "" || h.Address == name:
			h.Address = name
		default:
			inv.warnf("%s: using %s as the address, not %s", h.Name, h.Address, name)
		}
	}
}

func hasKeylimeProgram(programs map[string]string) bool {
	for _, programName := range programs {
		if p, known := program.Find(programName); known && p.Certificates[0].Keylime {
			return true
		}
	}
	return false
}

// programsForRole returns the program for each DNS name of a PKI role. If the role is named after a
// program, the result has only the empty key, whose program applies to all names. Otherwise it has
// an entry for each name that identifies a Keylime service, such as verifier.keylime.example.test.
func programsForRole(role *pkirole.Role) map[string]string {
	programs := map[string]string{}
	for _, programName := range program.BuiltInNames() {
		p, _ := program.Find(programName)
		if slices.ContainsFunc(p.Certificates, func(c program.Certificate) bool { return c.Name == role.Program() }) {
			programs[""] = programName
			return programs
		}
	}
	for _, domain := range role.Domains {
		if matches := findPrograms(domain); len(matches) == 1 && strings.Contains(domain, keylimeWord) {
			programs[strings.ToLower(domain)] = matches[0]
		}
	}
	return programs
}

// importTTL sets the host's ttl from the first role that has a valid lifetime. It warns about a
// role whose lifetime is invalid or different.
func (inv *Inventory) importTTL(h *Host, role *pkirole.Role) {
	ttl := time.Duration(cmp.Or(role.TTL, role.MaxTTL)) * time.Second
	switch {
	case ttl == 0 || ttl == h.TTL:
	case !fleet.ValidTTL(ttl) || h.TTL != 0:
		inv.warnf("%s: the lifetime of %s (%s) was not imported, because it is out of range or differs from the host's other roles", h.Name, role.Path(), fleet.FormatLifetime(ttl))
	default:
		h.TTL = ttl
	}
}
