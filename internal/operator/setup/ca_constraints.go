// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"crypto/x509"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
)

// permittedDomainsField is the request field that sets a CA's DNS name constraints. OpenBao has no
// equivalent for IP addresses.
const permittedDomainsField = "permitted_dns_domains"

// permittedDomainsFor returns the name constraints of a CA for the given domains. It adds localhost
// if the current root permits that name. Keylime's certificates contain localhost, and would be
// invalid under a CA that does not permit it.
func permittedDomainsFor(domains []string, currentRoot *x509.Certificate) []string {
	if len(domains) == 0 || len(namesOutsideDomains([]string{"localhost"}, currentRoot.PermittedDNSDomains)) > 0 {
		return lists.Union(nil, domains...)
	}
	return lists.Union(lists.Union(nil, domains...), "localhost")
}

// withPermittedDomains adds name constraints, if there are any, to a request that creates a CA.
func withPermittedDomains(permitted []string, fields openbao.Fields) openbao.Fields {
	if len(permitted) > 0 {
		fields[permittedDomainsField] = permitted
	}
	return fields
}

// namesOutsideDomains returns the names that are not within the permitted domains. A domain with a leading
// dot permits only its subdomains.
func namesOutsideDomains(names, permitted []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		return len(permitted) == 0 || slices.ContainsFunc(permitted, func(limit string) bool {
			return strings.EqualFold(name, limit) || strings.HasSuffix(strings.ToLower(name), "."+strings.ToLower(strings.TrimPrefix(limit, ".")))
		})
	})
}

func describeConstraints(permitted []string) string {
	if len(permitted) == 0 {
		return "any name"
	}
	return "only " + strings.Join(permitted, ", ")
}

// permanentLimitNote is the warning before a root gets new name constraints.
const permanentLimitNote = "the limit to these domains is permanent, and applies to short names too"

// checkConstraintsTransferable records an error if the root has constraints that omen cannot copy
// to a new root.
func (r *Rotation) checkConstraintsTransferable(root *x509.Certificate) {
	otherNames := len(root.ExcludedDNSDomains) + len(root.PermittedIPRanges) + len(root.ExcludedIPRanges) +
		len(root.PermittedEmailAddresses) + len(root.ExcludedEmailAddresses) + len(root.PermittedURIDomains) + len(root.ExcludedURIDomains)
	if _, onlyTLS := tlsUsagesOf(root); otherNames > 0 || !onlyTLS {
		r.Bao.Failf("create a CA in new mounts, which requires every host to join again: omen init --pki NAME",
			"%q has constraints that omen cannot copy to a new root, and hosts refuse a new root without them", x509util.CommonName(root))
	}
}

// widerDomainsHint returns the hint for an operator who wants a CA for additional domains. A
// rotation cannot do that, because hosts reject a new root with wider constraints.
//
// The suggested CA keeps only those existing domains in which hosts have names in mount. Any other
// domain may be a typing error.
func widerDomainsHint(bao *openbao.Client, mount string, existing, added []string) string {
	child := bao.Child()
	var names []string
	roles, _ := child.SplitRoles(allRoles(child, mount))
	for _, role := range roles {
		names = append(names, role.Domains...)
	}
	kept := lists.Filter(domainFlags(existing), func(domain string) bool {
		return child.Err() != nil || len(namesOutsideDomains(names, []string{domain})) < len(names)
	})
	return "leave out --domain to keep this CA. Or create a CA in new mounts, which requires every host to join again: " +
		openbao.NewCACommand(bao.AuthPath, unusedMountName(visibleMounts(bao), mount), lists.Union(kept, added...))
}

func commandWithDomains(domains []string, command ...string) string {
	for _, domain := range domains {
		command = append(command, "--domain", domain)
	}
	return termsafe.Command(command...)
}

// domainFlags returns the values of --domain that cover the given name constraints.
func domainFlags(permitted []string) (domains []string) {
	for _, domain := range lists.Subtract(permitted, "localhost") {
		domains = lists.Union(domains, strings.TrimPrefix(domain, "."))
	}
	return domains
}
