// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"crypto/x509"
	"fmt"
	"math"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/pkirole"
)

// A CA of the fleet may have clients other than omen-agent. They send no reports, so a rotation
// cannot wait for them. It names their roles instead, and deletes no CA that a role still needs.

// noteOtherClients tells the operator what the planned stage requires of the other clients.
func (r *Rotation) noteOtherClients() {
	for _, a := range r.authorities {
		routes := foreignRoutes(r.Bao, a.mount)
		if len(routes) == 0 {
			continue
		}
		r.Notef("other clients use this CA through %s, which omen did not create", strings.Join(routes, ", "))
		switch {
		case r.Stage == StageDelete:
			r.Notef("their new certificates will no longer chain to the old root. Continue only if everything that verifies them trusts the new root")
		case a.chainReachesOldRoot():
			r.Notef("from the second run on, they must send the whole ca_chain that comes with each certificate. " +
				"Before the third run, everything that verifies them must trust the new root")
		default:
			r.Notef("before the second run, everything that verifies their certificates must trust the new root, because the old root cannot verify their new ca_chain")
		}
		if r.Stage != StageDelete {
			r.Notef("from the second run on, %s and %s belong to the new CA", a.mount+"/ca", a.mount+"/crl")
		}
	}
}

// chainReachesOldRoot reports whether a client that trusts only the old root accepts the ca_chain of the
// new CA. That chain must not start with the new root, and has two CAs below the old root.
func (a *authority) chainReachesOldRoot() bool { return !a.rootIsSigner() && pathLength(a.root) >= 2 }

// foreignRoutes returns the paths of a mount's roles that are not for omen-agent, and of its ACME server.
func foreignRoutes(bao *openbao.Client, mount string) (paths []string) {
	isEnrolled := map[string]bool{}
	for _, h := range bao.Child().Hosts() { // before "omen init", there is no list
		isEnrolled[h.Name] = true
	}
	for _, role := range allRoles(bao, mount) {
		if isEnrolled[role.Host()] && bao.OwnerOf(role) != openbao.SiteRole {
			continue // the host's role, even if the operator wrote it
		}
		if !role.IsFromOmen() {
			paths = append(paths, role.Path())
		}
	}
	bao.IfAllowed(func(bao *openbao.Client) {
		if bao.Read(mount + "/config/acme")["enabled"] == true {
			paths = append(paths, mount+"/acme")
		}
	})
	return paths
}

func allRoles(bao *openbao.Client, mount string) []*pkirole.Role {
	return bao.Roles([]string{mount}, func(string) bool { return true })
}

// rolesUsing returns the paths of a mount's roles that issue from one of the given CAs.
func rolesUsing(bao *openbao.Client, mount string, cas ...*openbao.CA) (paths []string) {
	for _, role := range allRoles(bao, mount) {
		if slices.ContainsFunc(cas, func(ca *openbao.CA) bool { return issuesFrom(role, ca) }) {
			paths = append(paths, role.Path())
		}
	}
	return paths
}

func issuesFrom(role *pkirole.Role, ca *openbao.CA) bool {
	ref, _ := role.Fields["issuer_ref"].(string)
	if ref == "" || ref == "default" {
		return ca.Default
	}
	return ref == ca.ID || ref == ca.Name
}

// separateRootIssuer returns the issuer that holds the old root's key, or nil if that key is offline or
// in the issuing mount.
func (a *authority) separateRootIssuer() *openbao.CA {
	if old := a.issuerWithKey(a.root); old != nil && old.Mount != a.mount {
		return old
	}
	return nil
}

// otherUseOfRoot describes a use of the old root outside the fleet, or returns "" if there is none. It
// checks only a root that has its own mount. omen does not delete a root that has such a use.
func (a *authority) otherUseOfRoot(bao *openbao.Client) string {
	old := a.separateRootIssuer()
	if old == nil {
		return ""
	}
	if foreign := a.validCertificates(bao, old.Mount, old); len(foreign) > 0 {
		return fmt.Sprintf("it has also signed certificates outside the fleet, such as %q", strings.Join(foreign[0].Names, ", "))
	}
	if roles := rolesUsing(bao, old.Mount, old); len(roles) > 0 {
		return "it also issues certificates through " + abbreviate(roles)
	}
	return ""
}

// abbreviate joins the first ten names, and counts the others.
func abbreviate(names []string) string {
	const limit = 10
	if len(names) <= limit {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
}

// pathLength returns the maximum number of CAs allowed below ca (RFC 5280 section 4.2.1.9).
func pathLength(ca *x509.Certificate) int {
	if ca.MaxPathLen > 0 || ca.MaxPathLenZero {
		return ca.MaxPathLen
	}
	return math.MaxInt
}
