// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
)

// Kind is the category of a finding. Its values appear in JSON output that other programs parse.
type Kind string

// The kinds of findings, from most to least urgent.
const (
	KindNames       Kind = "names"       // another token can get certificates for a host's names
	KindBroadRole   Kind = "wide"        // a PKI role allows more names than it lists
	KindIdentity    Kind = "identity"    // a host shares its identity entity
	KindRestriction Kind = "restriction" // a host would keep permissions while it is restricted
	KindCA          Kind = "authority"   // a CA expires soon, or another token can replace its root
	KindPlugin      Kind = "plugin"      // an OpenBao node cannot run the plugin
)

// Finding is a problem that the operator should fix.
type Finding struct {
	Kind Kind   `json:"kind"`
	Text string `json:"text"`
	Hint string `json:"remedy"`
}

// Result is the result of [Run].
type Result struct {
	Findings []Finding `json:"findings"`
	Notes    []string  `json:"notes"` // information that requires no action
}

// auditor holds the state that an audit has read from OpenBao, and the findings so far.
type auditor struct {
	result        Result
	bao           *openbao.Client
	isShared      func(name string) bool
	hosts         []openbao.Host
	isHostRole    map[*pkirole.Role]bool
	isHost        map[string]bool
	entities      [][]*openbao.Entity // entities[i] holds the identity entities of hosts[i]
	roles         []*pkirole.Role     // roles of all PKI mounts
	policies      map[string]openbao.Rules
	routes        []route
	routePrefixes []string // prefixes that form a route with any final path segment
}

// Run looks for ways in which other users or hosts can get certificates for a host's names. It
// also looks for problems that will stop renewals. The isShared callback reports whether several
// hosts are allowed to have a name.
func Run(bao *openbao.Client, isShared func(name string) bool) Result {
	a := &auditor{result: Result{[]Finding{}, []string{}}, bao: bao, isShared: isShared}
	if !a.checkPlugin() {
		return a.result
	}
	a.read()
	a.noteHiddenMounts()
	a.findRoutes()
	a.checkDuplicateNames()
	a.checkWildcards()
	a.checkHostPolicies()
	a.checkNonHostPolicies()
	a.noteCrossSigningPolicies()
	a.checkRootControl()
	a.checkForeignRoots()
	a.checkACME()
	a.checkBroadRoles()
	a.checkIdentities()
	a.checkRestrictedAccess()
	a.checkCAs(time.Now())
	a.result.Notes = append(a.result.Notes, setup.DescribeListenerExpiry(bao.Child().VerifiedChains())...)
	return a.result
}

func (a *auditor) read() {
	a.hosts = a.bao.Hosts()
	a.isHost = map[string]bool{}
	a.policies = map[string]openbao.Rules{}
	for _, h := range a.hosts {
		a.isHost[h.Name] = true
	}
	a.entities = openbao.ParallelMap(a.hosts, a.bao.Entities)
	a.roles = a.bao.Roles(a.bao.PKIMounts, func(string) bool { return true })
	hostRoles, _ := a.bao.SplitRoles(lists.Filter(a.roles, func(r *pkirole.Role) bool { return a.isHost[r.Host()] }))
	a.isHostRole = map[*pkirole.Role]bool{}
	for _, r := range hostRoles {
		a.isHostRole[r] = true
	}
	names := lists.Subtract(a.bao.ListKeys("sys/policies/acl"), "root")
	for i, rules := range openbao.ParallelMap(names, a.bao.Policy) {
		a.policies[names[i]] = rules
	}
}

// noteHiddenMounts adds a note if the audit may have missed a PKI mount. OpenBao shows a token only
// the mounts in which it has a permission, and the policy omen-operator covers only Omen's mounts.
func (a *auditor) noteHiddenMounts() {
	child := a.bao.Child()
	all := openbao.Get[openbao.Mounts](child, "sys/mounts").PathsOfType("pki")
	if child.Err() != nil || len(lists.Subtract(all, a.bao.PKIMounts...)) > 0 {
		a.result.Notes = append(a.result.Notes, "your token may not see every PKI mount, so only these were checked: "+
			strings.Join(a.bao.PKIMounts, ", ")+". To check all mounts, use an administrator's token")
	}
}

func (a *auditor) addFinding(kind Kind, hint, format string, args ...any) {
	a.result.Findings = append(a.result.Findings, Finding{Kind: kind, Text: fmt.Sprintf(format, args...), Hint: hint})
}

// checkDuplicateNames finds DNS names and IP addresses that two hosts may both request for the same
// key usage.
func (a *auditor) checkDuplicateNames() {
	owners := map[fleet.Claim]string{}
	for _, r := range a.roles {
		if !a.isHostRole[r] {
			continue
		}
		for _, c := range fleet.Claims(r.Usages(), r.Names()) {
			if other, taken := owners[c]; taken && other != r.Host() && !a.isShared(c.Name) {
				a.addFinding(KindNames, `in fleet.toml, remove the name from one of the hosts, or list it in "shared"`,
					"%s and %s can both request the name %s in a %s certificate", other, r.Host(), c.Name, c.Usage)
			}
			owners[c] = r.Host()
		}
	}
}

// checkWildcards finds hosts' wildcards that cover OpenBao's address, a Keylime server or another host's name.
func (a *auditor) checkWildcards() {
	roles := lists.Filter(a.roles, func(r *pkirole.Role) bool { return a.isHostRole[r] })
	if !slices.ContainsFunc(roles, func(r *pkirole.Role) bool { return len(r.Wildcards()) > 0 }) {
		return
	}
	coverage := new(fleet.Coverage)
	coverage.AddServers(append(a.bao.Fleet().Addresses, a.bao.Address))
	for _, r := range roles {
		coverage.AddCertificate(r.Host(), r.Program(), r.Domains, a.isShared)
	}
	for _, r := range roles {
		for _, wildcard := range r.Wildcards() {
			if covered, found := coverage.Conflict(r.Host(), wildcard); found {
				a.addFinding(KindNames, "in fleet.toml or in "+r.Path()+", "+covered.Hint(), "%s can request %s, which covers %s", r.Host(), wildcard, covered)
			}
		}
	}
}

// noteCrossSigningPolicies adds a note for each policy that allows cross-signing with a root CA's key. Hosts
// would trust the cross-signed certificate as the successor of that root.
func (a *auditor) noteCrossSigningPolicies() {
	var paths []string
	for _, mount := range a.bao.PKIMounts {
		for _, ca := range a.bao.CAs(mount) {
			if ca.KeyID != "" && x509util.IsSelfSignedCA(ca.Certificate()) {
				paths = append(paths, openbao.ConcatPaths(signingPrefixes(ca), crossSignPaths...)...)
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(a.policies)) {
		if idx := slices.IndexFunc(paths, a.policies[name].AllowsWrite); idx >= 0 {
			a.result.Notes = append(a.result.Notes, "the policy "+name+" can cross-sign a new root CA, which hosts would then trust, through "+paths[idx])
		}
	}
}

// signingPrefixes returns the path prefixes of the signing endpoints that use the given root.
func signingPrefixes(ca *openbao.CA) []string {
	paths := openbao.ConcatPaths([]string{ca.Mount + "/issuer/"}, cmp.Or(ca.Name, ca.ID)+"/", ca.ID+"/")
	if ca.Default {
		return append([]string{ca.Mount + "/issuer/default/", ca.Mount + "/root/"}, paths...)
	}
	return paths
}

// checkACME finds PKI mounts with ACME enabled, which issue certificates without a token.
func (a *auditor) checkACME() {
	for _, mount := range a.bao.PKIMounts {
		if a.bao.Read(mount + "/config/acme")["enabled"] == true {
			a.addFinding(KindNames, "the roles that ACME clients may use must not allow the names of your hosts",
				"ACME is enabled in %s, so any machine that controls a DNS name can get a certificate for it without a TPM", mount)
		}
	}
}

// checkBroadRoles finds hosts' PKI roles that allow more names than they list explicitly.
func (a *auditor) checkBroadRoles() {
	for _, r := range a.roles {
		if grants := r.BroadGrants(); len(grants) > 0 && a.isHostRole[r] {
			a.addFinding(KindBroadRole, `list the exact names in fleet.toml, then run "omen apply". If the role belongs to no profile in that file, it must allow only the names that its clients need`,
				"%s signs %s", r.Path(), strings.Join(grants, ", and "))
		}
	}
}

// checkIdentities finds hosts whose identity entity was merged with another entity.
func (a *auditor) checkIdentities() {
	for i, h := range a.hosts {
		for _, e := range a.entities[i] {
			for _, other := range e.OtherAliases {
				if idx := slices.IndexFunc(a.hosts, func(h openbao.Host) bool { return a.bao.IsAliasOf(other, h) }); idx >= 0 {
					other.Name = "the host " + a.hosts[idx].Name
				}
				a.addFinding(KindIdentity, `a host needs an identity of its own. To see its aliases and policies, run: `+termsafe.Command("bao", "read", e.Path()),
					"%s shares its identity with %s of %s, so each has the permissions of both", h.Name, other.Name, strings.Trim(other.MountPath, "/"))
			}
		}
	}
}

// checkCAs finds issuing CAs, and CAs in their chains, that expire soon.
func (a *auditor) checkCAs(now time.Time) {
	var seen []*x509.Certificate
	for _, mount := range a.bao.PKIMounts {
		for _, ca := range a.bao.Chain(mount, "default") {
			if alarm.CALevel(ca.NotBefore, ca.NotAfter, now, 0) != alarm.None && !slices.ContainsFunc(seen, ca.Equal) {
				seen = append(seen, ca)
				a.addFinding(KindCA, `the mount cannot issue certificates after that. If it is the fleet's mount, see "The CA cannot issue certificates" in /usr/share/doc/omen/docs/troubleshooting.md`,
					"%s, the CA of %s, expires at %s", ca.Subject, mount, termsafe.Time(ca.NotAfter))
			}
		}
	}
}
