// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/termsafe"
)

// Options say how far a plan goes.
type Options struct {
	Prune bool // take names and programs away that the file no longer has
	NoSSH bool // leave hosts alone that have to be asked for their TPM

	Named   []string // hosts that are looked at by ssh in any case
	Version string   // of the package that hosts are to have; "" if there is none

	// TrustRoots are the fingerprints of retired roots that hosts are to trust again.
	TrustRoots []string

	IsHere func(Target) bool // whether that is this machine; nil: none is
}

// Compare returns what has to change so that OpenBao matches the file. Every error is an *Error:
// the file asks for something that this OpenBao cannot have.
func Compare(f *Fleet, observed *Observed, o Options) (*Diff, error) {
	c := &comparison{
		fleet: f, observed: observed, options: o, claimOwners: map[Claim]*Host{}, managedRoles: map[string][]string{}, byPreviousName: map[string]*Host{},
		diff: &Diff{Hosts: []*Difference{}, Remarks: []string{}, Gaps: []*Gap{}, Unknown: []string{},
			Rules: map[string]openbao.Change{}, Markers: map[string][]openbao.Change{}},
	}
	for _, h := range f.Hosts {
		if h.Was != "" {
			c.byPreviousName[h.Was] = h
		}
	}
	c.rootChecks = observed.rootChecks()
	c.checkTrustRoots()
	c.checkServers()
	c.collectClaims()
	c.checkConflicts()
	c.checkTrust()
	c.checkSecrets()
	c.checkCAExpiry()
	c.checkKeylimeSupport()
	for _, h := range f.Hosts {
		if d := c.planHost(h); len(d.Frees)+len(d.Changes)+len(d.Attest) > 0 || d.SSH != "" {
			c.diff.Hosts = append(c.diff.Hosts, d)
		}
	}
	c.warnAboutOldAgents()
	c.warnAboutUnlistedHosts()
	c.warnAboutRestore()
	return c.diff, c.err(f.File)
}

// Claim is a name for one usage. It belongs to one host, unless the name is shared.
type Claim struct{ Usage, Name string }

// Claims returns each name for each usage.
func Claims(usages, names []string) (claims []Claim) {
	for _, name := range names {
		for _, usage := range usages {
			claims = append(claims, Claim{usage, strings.ToLower(name)})
		}
	}
	return claims
}

type comparison struct {
	errorList
	fleet          *Fleet
	observed       *Observed
	options        Options
	diff           *Diff
	claimOwners    map[Claim]*Host      // the owner of each name, by the file
	managedRoles   map[string][]string  // existing PKI roles of ours, by host
	byPreviousName map[string]*Host     // by the name that it had
	rootChecks     map[string]RootCheck // by PKI mount
}

// checkServers holds the file's addresses against those by which hosts reach this OpenBao, so that
// no fleet is made of another's file.
func (c *comparison) checkServers() {
	var published []string
	for _, address := range c.observed.Addresses {
		if normalized, err := Address(address); err == nil {
			published = append(published, normalized)
		}
	}
	for _, address := range c.fleet.Servers {
		if !slices.Contains(published, address) {
			c.add(c.fleet.serverValue.line(), "if OpenBao has a new address, publish it: "+termsafe.Command("omen", "init", "--address", address)+
				". Otherwise change server in the fleet file, or set BAO_ADDR to the OpenBao that it names",
				"server %s does not match: this OpenBao (BAO_ADDR) is reached by hosts at %s", address, strings.Join(published, ", "))
		}
	}
}

// collectClaims notes the owner of each name in the file, and refuses names that the CA may not sign.
func (c *comparison) collectClaims() {
	for _, h := range c.fleet.Hosts {
		for _, cert := range c.desiredCertificates(h) {
			mount := c.observed.mountFor(cert.Certificate)
			if mount == "" {
				c.add(h.lineOf(cert.Program), "create it with omen init --keylime", "%s: this OpenBao has no CA for Keylime's clients", cert.Program)
				continue
			}
			for _, name := range cert.Names {
				if !constraintsAllow(c.observed.Authorities[mount], name) {
					c.add(h.lineOf(cert.Program), "remove the name, or use another CA", "%s: the name constraints of %s do not allow %s%s",
						cert.Program, mount, name, permittedDomainsSuffix(c.observed.Authorities[mount]))
				}
			}
			for _, claim := range Claims(cert.Usages(), cert.Names) {
				if !c.fleet.Common(claim.Name) {
					c.claimOwners[claim] = h
				}
			}
		}
	}
}

// desiredCertificates are the host's, without the names that Keylime's servers have beside the
// listed ones where no chain with them would be believed.
func (c *comparison) desiredCertificates(h *Host) []Certificate {
	certs := h.Certificates()
	for i, cert := range certs {
		certs[i].Names = slices.DeleteFunc(cert.Names, func(name string) bool {
			return cert.Keylime && Everywhere(name) && !constraintsAllow(c.observed.Authorities[c.observed.mountFor(cert.Certificate)], name)
		})
	}
	return certs
}

// checkConflicts refuses TPMs and names of hosts that the file cannot take them from.
func (c *comparison) checkConflicts() {
	tpmOwners := c.observed.Owners()
	for _, h := range c.fleet.Hosts {
		if ownerName, taken := tpmOwners[h.TPM]; taken && ownerName != h.Name && c.renamedTo(ownerName) != h {
			c.add(h.lineOf("tpm"), "to rename it, add was = \""+ownerName+"\" to the host; or remove that host first: "+termsafe.Command("omen", "remove", ownerName),
				"the TPM of host %s already belongs to host %s in OpenBao", h.Name, ownerName)
		}
	}
	for path, role := range c.observed.Roles {
		host := roleOwner(path)
		if _, managed := c.managedCertificate(path); managed && (c.fleet.Find(host) != nil || c.renamedTo(host) != nil) {
			c.managedRoles[host] = append(c.managedRoles[host], path)
		} else if _, enrolled := c.observed.Hosts[host]; enrolled {
			c.checkRoleConflict(host, path, role)
		}
	}
}

// checkRoleConflict refuses names that a host keeps, because the file does not know it or its role.
func (c *comparison) checkRoleConflict(host, path string, role *pkirole.Role) {
	for _, claim := range Claims(role.Usages(), role.Names()) {
		if h := c.claimOwners[claim]; h != nil && h.Name != host && h != c.renamedTo(host) {
			c.add(h.lineOf(""), `if the host was renamed, add was = "`+host+`" to it; else remove the name from that host first, or list it in "shared"`,
				"%s is listed for host %s, but belongs to host %s by %s", claim.Name, h.Name, host, path)
		}
	}
}

// managedCertificate is the one that a PKI role of ours is for.
func (c *comparison) managedCertificate(path string) (program.Certificate, bool) {
	_, role, _ := strings.Cut(path, "/roles/")
	host, name, _ := strings.Cut(role, ".")
	cert, ok := program.ByName(name)
	return cert, ok && c.observed.mountFor(cert)+"/roles/"+role == path && (c.listsCertificate(host, name) || c.isManagedRole(path, cert))
}

// listsCertificate reports whether the file gives a host this certificate.
func (c *comparison) listsCertificate(host, name string) bool {
	h := c.fleet.Find(host)
	return h != nil && slices.ContainsFunc(h.Certificates(), func(cert Certificate) bool { return cert.Name == name })
}

// isManagedRole reports whether omen made a PKI role. Operators have their own, such as web3.backup:
// ours are those with the rules that omen writes into the host's policy, and all that v0.2 took
// for its own.
func (c *comparison) isManagedRole(path string, cert program.Certificate) bool {
	policy, _ := openbao.ParseRules(c.observed.Policies[roleOwner(path)]) // one that is invalid has no rules of ours
	return cert.Keylime || program.KnownToV02(cert.Name) || hasRules(policy, pkiRoleRules(path))
}

// warnAboutOldAgents remarks on hosts that have to join for a program which omen-agent of v0.2 refuses. An
// agent that reports is newer.
func (c *comparison) warnAboutOldAgents() {
	var hosts, programs []string
	for _, d := range c.diff.Hosts {
		record, _ := c.hostRecord(c.fleet.Find(d.Host))
		if newerPrograms := slices.DeleteFunc(c.fleet.Find(d.Host).Words(), program.KnownToV02); (d.Again || !record.Seen()) && record.Report == nil && len(newerPrograms) > 0 {
			hosts, programs = append(hosts, d.Host), append(programs, program.Summarize(newerPrograms)...)
		}
	}
	if len(hosts) > 0 {
		c.warnf("%s: omen-agent must be newer than v0.2 for %s; OpenBao does not know which version it is", strings.Join(hosts, ", "), strings.Join(program.Sorted(programs), ", "))
	}
}

// warnAboutUnlistedHosts remarks on hosts that only OpenBao has. Only omen remove removes them.
func (c *comparison) warnAboutUnlistedHosts() {
	unlisted := slices.DeleteFunc(slices.Sorted(maps.Keys(c.observed.Hosts)), func(name string) bool { return c.fleet.Find(name) != nil || c.renamedTo(name) != nil })
	if len(unlisted) > 0 {
		c.warnf("not in %s and not changed: %s", c.fleet.File, strings.Join(unlisted, ", "))
	}
}
