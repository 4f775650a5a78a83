// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
	"funlab.casa/omen/issuer"
)

// A constraintCheck returns the constraint in a CA chain that rules out a mount's certificates, or "".
type constraintCheck func(chain []*x509.Certificate) (reason string)

// checkUsable reports whether hosts can get certificates from the desired mount. If they cannot, it refuses
// to adopt the mount or its new root. A CA that the fleet already uses only adds a problem to the plan,
// because "omen init" also repairs and upgrades the rest of the setup. current may be nil.
func (i *initializer) checkUsable(current *joindoc.Mount, desired joindoc.Mount, check constraintCheck) bool {
	reason := i.explainUnusable(desired, check)
	if reason == "" {
		return true
	}
	message := fmt.Sprintf("hosts cannot get certificates from %s, because %s", desired.Path, reason)
	isInUse := current != nil && current.Path == desired.Path
	if isInUse && (desired.Root == "" || desired.Root == current.Root) {
		i.Problems = append(i.Problems, message)
		return false
	}
	i.Bao.Failf(openbao.UnusableCAHint, "%s", message)
	return false
}

// explainUnusable returns why a mount issues no certificates that hosts accept, or "" if it does.
func (i *initializer) explainUnusable(mount joindoc.Mount, check constraintCheck) (reason string) {
	chain := i.defaultChains[mount.Path]
	if chain == nil { // this plan creates the CA, possibly below an existing root
		return explainInvalidCA(i.defaultChains[i.newRootMounts[mount.Path]])
	}
	// Hosts know only the roots, so the CAs in other mounts do not count.
	if len(mount.RootsForChain(chain)) == 0 {
		return "the mount lacks a CA certificate between its default issuer and the root"
	}
	// During a CA rotation, one valid path to a root is enough.
	chain = slices.Concat(chain, mount.Roots())
	valid := lists.Filter(chain, isValidNow)
	if !isValidNow(chain[0]) || !slices.ContainsFunc(mount.RootsForChain(valid), isValidNow) {
		return explainInvalidCA(chain)
	}
	if reason := check(valid); reason != "" {
		return reason
	}
	return i.explainStoppedIssuer(mount.Path)
}

// isValidNow reports whether a CA is within its validity period. It allows for a clock that is a little
// behind that of the machine that has just signed the CA.
func isValidNow(ca *x509.Certificate) bool {
	const clockSkew = 5 * time.Minute
	return time.Until(ca.NotBefore) < clockSkew && time.Now().Before(ca.NotAfter)
}

// explainInvalidCA describes the first CA that is outside its validity period, or returns "".
func explainInvalidCA(chain []*x509.Certificate) string {
	for _, ca := range chain {
		if time.Now().After(ca.NotAfter) {
			return fmt.Sprintf("the CA %q expired at %s", x509util.CommonName(ca), termsafe.Time(ca.NotAfter))
		}
		if !isValidNow(ca) {
			return fmt.Sprintf("the CA %q is not valid before %s", x509util.CommonName(ca), termsafe.Time(ca.NotBefore))
		}
	}
	return ""
}

// explainStoppedIssuer returns why OpenBao refuses to sign with the default issuer of a mount, or "".
func (i *initializer) explainStoppedIssuer(mount string) string {
	settings := openbao.Get[struct {
		openbao.Issuer
		Usage   string
		Revoked bool
	}](i.Bao, mount+"/issuer/default")
	switch {
	case settings.KeyID == "":
		return "its default issuer has no key"
	case settings.Revoked:
		return "its default issuer is revoked"
	case !strings.Contains(settings.Usage, "issuing-certificates"):
		return "the usage of its default issuer lacks issuing-certificates"
	}
	return ""
}

// explainClientRejection is the [constraintCheck] for the CA of Keylime's clients.
func explainClientRejection(chain []*x509.Certificate) string {
	return openbao.ExplainRejection(chain, issuer.ClientAuth)
}

// explainHostRejection is the [constraintCheck] for the mount that signs host certificates.
func (i *initializer) explainHostRejection(chain []*x509.Certificate) string {
	if reason := i.explainUsageRejection(chain); reason != "" {
		return reason
	}
	// checkFleetNames covers a new root, but a renewed intermediate CA can exclude names too.
	path := openbao.PathToRoot(chain)
	if i.current.PKI.Path == "" || !narrowsNamesOfRoot(path) {
		return ""
	}
	if excluded := i.findExcludedName(path); excluded != "" {
		return "its name constraints exclude " + excluded
	}
	return ""
}

// narrowsNamesOfRoot reports whether an intermediate CA in path has name constraints other than the domains
// of the root, which is the last element.
func narrowsNamesOfRoot(path []*x509.Certificate) bool {
	root := path[len(path)-1]
	return slices.ContainsFunc(path[:len(path)-1], func(ca *x509.Certificate) bool {
		hasOtherDomains := len(ca.PermittedDNSDomains) > 0 && !lists.SameSet(ca.PermittedDNSDomains, root.PermittedDNSDomains)
		return hasOtherDomains || len(ca.ExcludedDNSDomains)+len(ca.PermittedIPRanges)+len(ca.ExcludedIPRanges) > 0
	})
}

// explainUsageRejection checks chain for the usages that the enrolled hosts have, or for server certificates
// if there are no hosts yet.
func (i *initializer) explainUsageRejection(chain []*x509.Certificate) string {
	serverReason := openbao.ExplainRejection(chain, issuer.ServerAuth)
	if serverReason == "" && explainClientRejection(chain) == "" {
		return "" // the usual case needs no list of hosts
	}
	if i.current.PKI.Path == "" {
		return serverReason
	}
	var usages []issuer.Usage
	for _, role := range i.hostRoles() {
		usages = lists.Union(usages, openbao.UsageOf(role.Server, role.Client))
	}
	if len(usages) == 0 {
		return serverReason
	}
	for _, usage := range usages {
		if reason := openbao.ExplainRejection(chain, usage); reason != "" {
			return reason
		}
	}
	return ""
}
