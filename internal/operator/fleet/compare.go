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
		fleet: f, observed: observed, options: o, gets: map[Claim]*Host{}, roles: map[string][]string{}, renamed: map[string]*Host{},
		diff: &Diff{Hosts: []*Difference{}, Remarks: []string{}, Gaps: []*Gap{}, Unknown: []string{},
			Rules: map[string]openbao.Change{}, Markers: map[string][]openbao.Change{}},
	}
	for _, h := range f.Hosts {
		if h.Was != "" {
			c.renamed[h.Was] = h
		}
	}
	c.roots = observed.rootChecks()
	c.checkTrustRoots()
	c.server()
	c.claims()
	c.conflicts()
	c.checkTrust()
	c.checkSecrets()
	c.checkCAExpiry()
	c.checkKeylimeRecords()
	for _, h := range f.Hosts {
		if d := c.host(h); len(d.Frees)+len(d.Changes)+len(d.Attest) > 0 || d.SSH != "" {
			c.diff.Hosts = append(c.diff.Hosts, d)
		}
	}
	c.versions()
	c.absent()
	c.noteRestore()
	return c.diff, c.err(f.File)
}

// Claim is a name for one usage. It belongs to one host, unless the name is shared.
type Claim struct{ Usage, Name string }

// Claims returns each name for each usage.
func Claims(usages, names []string) (all []Claim) {
	for _, name := range names {
		for _, usage := range usages {
			all = append(all, Claim{usage, strings.ToLower(name)})
		}
	}
	return all
}

type comparison struct {
	faults
	fleet    *Fleet
	observed *Observed
	options  Options
	diff     *Diff
	gets     map[Claim]*Host      // the owner of each name, by the file
	roles    map[string][]string  // existing PKI roles of ours, by host
	renamed  map[string]*Host     // by the name that it had
	roots    map[string]RootCheck // by PKI mount
}

// server holds the file's addresses against those by which hosts reach this OpenBao, so that
// no fleet is made of another's file.
func (c *comparison) server() {
	var known []string
	for _, address := range c.observed.Addresses {
		if plain, err := Address(address); err == nil {
			known = append(known, plain)
		}
	}
	for _, address := range c.fleet.Servers {
		if !slices.Contains(known, address) {
			c.add(c.fleet.servers.line(), "if OpenBao has a new address, publish it: "+termsafe.Command("omen", "init", "--address", address)+
				". Otherwise change server in the fleet file, or set BAO_ADDR to the OpenBao that it names",
				"server %s does not match: this OpenBao (BAO_ADDR) is reached by hosts at %s", address, strings.Join(known, ", "))
		}
	}
}

// claims notes the owner of each name in the file, and refuses names that the CA may not sign.
func (c *comparison) claims() {
	for _, h := range c.fleet.Hosts {
		for _, cert := range c.certificates(h) {
			mount := c.observed.mount(cert.Certificate)
			if mount == "" {
				c.add(h.line(cert.Program), "create it with omen init --keylime", "%s: this OpenBao has no CA for Keylime's clients", cert.Program)
				continue
			}
			for _, name := range cert.Names {
				if !permits(c.observed.Authorities[mount], name) {
					c.add(h.line(cert.Program), "remove the name, or use another CA", "%s: the name constraints of %s do not allow %s%s",
						cert.Program, mount, name, limits(c.observed.Authorities[mount]))
				}
			}
			for _, one := range Claims(cert.Usages(), cert.Names) {
				if !c.fleet.Common(one.Name) {
					c.gets[one] = h
				}
			}
		}
	}
}

// certificates are the host's, without the names that Keylime's servers have beside the
// listed ones where no chain with them would be believed.
func (c *comparison) certificates(h *Host) []Certificate {
	all := h.Certificates()
	for i, cert := range all {
		all[i].Names = slices.DeleteFunc(cert.Names, func(name string) bool {
			return cert.Keylime && Everywhere(name) && !permits(c.observed.Authorities[c.observed.mount(cert.Certificate)], name)
		})
	}
	return all
}

// conflicts refuses TPMs and names of hosts that the file cannot take them from.
func (c *comparison) conflicts() {
	tpms := c.observed.Owners()
	for _, h := range c.fleet.Hosts {
		if other, taken := tpms[h.TPM]; taken && other != h.Name && c.heir(other) != h {
			c.add(h.line("tpm"), "to rename it, add was = \""+other+"\" to the host; or remove that host first: "+termsafe.Command("omen", "remove", other),
				"the TPM of host %s already belongs to host %s in OpenBao", h.Name, other)
		}
	}
	for path, role := range c.observed.Roles {
		host := owner(path)
		if _, ours := c.certificate(path); ours && (c.fleet.Find(host) != nil || c.heir(host) != nil) {
			c.roles[host] = append(c.roles[host], path)
		} else if _, enrolled := c.observed.Hosts[host]; enrolled {
			c.conflict(host, path, role)
		}
	}
}

// conflict refuses names that a host keeps, because the file does not know it or its role.
func (c *comparison) conflict(host, path string, role *pkirole.Role) {
	for _, claim := range Claims(role.Usages(), role.Names()) {
		if h := c.gets[claim]; h != nil && h.Name != host && h != c.heir(host) {
			c.add(h.line(""), `if the host was renamed, add was = "`+host+`" to it; else remove the name from that host first, or list it in "shared"`,
				"%s is listed for host %s, but belongs to host %s by %s", claim.Name, h.Name, host, path)
		}
	}
}

// certificate is the one that a PKI role of ours is for.
func (c *comparison) certificate(path string) (program.Certificate, bool) {
	_, role, _ := strings.Cut(path, "/roles/")
	host, name, _ := strings.Cut(role, ".")
	cert, can := program.ByName(name)
	return cert, can && c.observed.mount(cert)+"/roles/"+role == path && (c.lists(host, name) || c.isOurs(path, cert))
}

// lists reports whether the file gives a host this certificate.
func (c *comparison) lists(host, name string) bool {
	h := c.fleet.Find(host)
	return h != nil && slices.ContainsFunc(h.Certificates(), func(cert Certificate) bool { return cert.Name == name })
}

// isOurs reports whether omen made a PKI role. Operators have their own, such as web3.backup:
// ours are those with the rules that omen writes into the host's policy, and all that v0.2 took
// for its own.
func (c *comparison) isOurs(path string, cert program.Certificate) bool {
	policy, _ := openbao.ParseRules(c.observed.Policies[owner(path)]) // one that is invalid has no rules of ours
	return cert.Keylime || program.KnownToV02(cert.Name) || hasRules(policy, rules(path))
}

// versions remarks on hosts that have to join for a program which omen-agent of v0.2 refuses. An
// agent that reports is newer.
func (c *comparison) versions() {
	var hosts, words []string
	for _, d := range c.diff.Hosts {
		record, _ := c.recordOf(c.fleet.Find(d.Host))
		if later := slices.DeleteFunc(c.fleet.Find(d.Host).Words(), program.KnownToV02); (d.Again || !record.Seen()) && record.Report == nil && len(later) > 0 {
			hosts, words = append(hosts, d.Host), append(words, program.Summarize(later)...)
		}
	}
	if len(hosts) > 0 {
		c.remark("%s: omen-agent must be newer than v0.2 for %s; OpenBao does not know which version it is", strings.Join(hosts, ", "), strings.Join(program.Sorted(words), ", "))
	}
}

// absent remarks on hosts that only OpenBao has. Only omen remove removes them.
func (c *comparison) absent() {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(c.observed.Hosts)), func(name string) bool { return c.fleet.Find(name) != nil || c.heir(name) != nil })
	if len(names) > 0 {
		c.remark("not in %s and not changed: %s", c.fleet.File, strings.Join(names, ", "))
	}
}
