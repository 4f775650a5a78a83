// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"maps"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/pkirole"
)

// A PlanCache carries PKI roles, certificates and the roots of join documents from one call of [ForPlan] to the
// next, because each costs a request. ForPlan still lists the roles and reads the reports, so it notices a new or
// deleted role, and a renewal. It does not notice an edit of a cached role, or the revocation of a cached certificate.
//
// The zero value is an empty cache. It is not safe for concurrent use.
type PlanCache struct {
	roles        map[string]*pkirole.Role // keyed by path
	certificates map[certificateRef]storedCertificate

	document string   // digest of the join document that was current when roots was read
	roots    []string // see Snapshot.KnownRoots
}

// ForgetHosts makes the next read fetch the roles and certificates of the named hosts.
func (c *PlanCache) ForgetHosts(names map[string]bool) {
	maps.DeleteFunc(c.roles, func(_ string, role *pkirole.Role) bool { return names[role.Host()] })
	maps.DeleteFunc(c.certificates, func(ref certificateRef, _ storedCertificate) bool { return names[ref.host] })
}

// ForgetRoles makes the next read fetch all roles.
func (c *PlanCache) ForgetRoles() { clear(c.roles) }

// knownRoots reads all stored join documents, unless none has been published since the last read.
func (c *PlanCache) knownRoots(r *reader) []string {
	if current := r.Fleet.Value.Digest; current != c.document {
		r.readKnownRoots()
		c.document = current
		c.roots = r.KnownRoots
	}
	return c.roots
}

// lookUp is like lookUpReported, but reads only the certificates that the cache lacks.
func (c *PlanCache) lookUp(bao *openbao.Client, refs []certificateRef) map[certificateRef]storedCertificate {
	found := map[certificateRef]storedCertificate{}
	var unread []certificateRef
	for _, ref := range refs {
		if stored, isCached := c.certificates[ref]; isCached {
			found[ref] = stored
		} else {
			unread = append(unread, ref)
		}
	}
	maps.Copy(found, lookUpReported(bao, unread))
	c.certificates = found
	return found
}
