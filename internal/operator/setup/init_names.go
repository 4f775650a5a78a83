// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"crypto/x509"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/lists"
)

// checkFleetNames records an error if the fleet would switch to a CA whose name constraints exclude a
// name of an enrolled host. "omen apply" would then refuse the fleet file.
func (i *initializer) checkFleetNames(mount string) {
	if i.current.PKI.Path == "" || i.current.PKI == i.desired.PKI {
		return
	}
	chain := slices.Concat(i.defaultChains[mount], i.desired.PKI.Roots(), i.defaultChains[i.newRootMounts[mount]])
	hint := "name a CA that allows this name with --pki MOUNT"
	if len(chain) == 0 { // this plan creates the root
		chain = []*x509.Certificate{{PermittedDNSDomains: permittedDomainsFor(i.opts.Domains, new(x509.Certificate))}}
		hint = "add the name's domain with another --domain flag"
	}
	if excluded := i.findExcludedName(chain); excluded != "" {
		i.Bao.Failf(hint+". If the host no longer needs the name, first remove it from fleet.toml and prune it", "the CA in %s cannot sign %s", mount, excluded)
	}
}

// findExcludedName describes a name of an enrolled host that the name constraints in chain exclude. It
// returns "" if there is none.
func (i *initializer) findExcludedName(chain []*x509.Certificate) string {
	for _, role := range i.hostRoles() {
		cert, _ := program.CertificateByName(strings.TrimPrefix(role.Name, role.Host()+"."))
		for _, name := range role.Names() {
			isOptional := cert.Keylime && fleet.IsLoopback(name) // "omen apply" omits it if necessary
			if !isOptional && !fleet.ConstraintsAllow(chain, name) {
				return fmt.Sprintf("%s, which host %s has in %s", name, role.Host(), role.Path())
			}
		}
	}
	return ""
}

// checkWildcards records an error if a host's wildcard covers an address that OpenBao is about to publish.
// That host could impersonate OpenBao to every client that trusts the fleet's root.
func (i *initializer) checkWildcards() {
	added := lists.Subtract(i.desired.Addresses, i.current.Addresses...)
	if i.current.PKI.Path == "" || len(added) == 0 {
		return
	}
	coverage := new(fleet.Coverage)
	coverage.AddServers(added)
	for _, role := range i.hostRoles() {
		for _, wildcard := range role.Wildcards() {
			if covered, found := coverage.Conflict(role.Host(), wildcard); found {
				i.Bao.Failf("choose another address, or first remove the wildcard from fleet.toml and prune it", "%s of host %s covers %s", wildcard, role.Host(), covered)
			}
		}
	}
}

// hostRoles returns the PKI roles of the enrolled hosts in the fleet's mount. If "omen apply" has not run
// since the last switch, that mount has none, and hostRoles returns those in the earlier mounts.
func (i *initializer) hostRoles() []*pkirole.Role {
	enrolled := map[string]bool{}
	for _, h := range i.Bao.Hosts() {
		enrolled[h.Name] = true
	}
	isEnrolled := func(host string) bool { return enrolled[host] }
	if roles, _ := i.Bao.SplitRoles(i.Bao.Roles([]string{i.current.PKI.Path}, isEnrolled)); len(roles) > 0 {
		return roles
	}
	isSigner := func(path string) bool { return i.mounts[path+"/"].Description == SignerMountDescription }
	roles, _ := i.Bao.SplitRoles(i.Bao.Roles(lists.Filter(i.mounts.PathsOfType("pki"), isSigner), isEnrolled))
	return roles
}
