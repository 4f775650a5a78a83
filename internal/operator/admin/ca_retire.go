// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
)

// foreignCertificates returns the valid certificates that a root in a mount of its own has signed for others than
// the fleet. While there are any, the root is not ours to retire.
func (a *authority) foreignCertificates(bao *openbao.Client) []openbao.Issued {
	if old := a.issuerWithKey(a.root); old != nil && old.Mount != a.mount {
		return a.validCertificates(bao, old.Mount, old)
	}
	return nil
}

// validCertificates returns the valid certificates of a mount that these CAs have signed, but for the CAs of the
// fleet. A certificate counts if OpenBao does not name its issuer.
func (a *authority) validCertificates(bao *openbao.Client, mount string, cas ...*openbao.CA) []openbao.Issued {
	return fleet.Where(bao.Issued(mount), func(issued openbao.Issued) bool {
		isSigner := func(ca *openbao.CA) bool {
			return issued.Issuer == "" || issued.Issuer == ca.Certificate().Subject.String()
		}
		return slices.ContainsFunc(cas, isSigner) && !a.isFleetCA(bao, issued)
	})
}

// isFleetCA reports whether a certificate is a CA with the name of one of the fleet. An interrupted
// run may have signed one that was never used.
func (a *authority) isFleetCA(bao *openbao.Client, issued openbao.Issued) bool {
	hasNameOf := func(c *x509.Certificate) bool { return slices.Contains(issued.Names, c.Subject.CommonName) }
	if !hasNameOf(a.root) && a.findInMount(func(ca *openbao.CA) bool { return hasNameOf(ca.Certificate()) }) == nil {
		return false
	}
	c := bao.Certificate(issued.Mount, issued.Serial)
	return c != nil && c.IsCA
}

// retiredPrefix begins the name of a key that is to be deleted. OpenBao deletes a key only after its
// issuers, and nothing else would tell which one it was.
const retiredPrefix = "omen-retired-"

// planDelete deletes the old CAs once all hosts follow and no certificate of theirs is in force. The
// join document is last: with it the replacement ends.
func (r *Replacement) planDelete() {
	if !r.checkHostsTrustNextRoots() {
		return
	}
	for _, a := range r.authorities {
		r.countOldCertificates(a)
	}
	if r.InForce > 0 {
		return
	}
	for _, a := range r.authorities {
		r.planRetirement(a)
	}
	r.note("phones, browsers and other machines that only trust the old root refuse all certificates from now on: omen ca shows the new one")
	if len(r.opts.Without) > 0 {
		r.note("a host that does not trust the new roots by now has to join again. Not waited for: %s", strings.Join(r.opts.Without, ", "))
	}
	r.planPublish("store the join document with the new roots alone", func(a *authority) string { return encodePEM(a.nextRootIssuer().Certificate()) })
}

// oldIssuers returns the CAs of the own mount that are below the old root.
func (a *authority) oldIssuers() []*openbao.CA {
	return fleet.Where(a.oldTree, func(ca *openbao.CA) bool { return ca.Mount == a.mount })
}

func (r *Replacement) countOldCertificates(a *authority) {
	for _, issued := range a.validCertificates(r.bao, a.mount, a.oldIssuers()...) {
		if r.InForce++; r.Last == nil || issued.Ends.After(r.Last.Ends) {
			r.Last = &issued
		}
	}
	for _, role := range r.bao.Roles([]string{a.mount}, func(string) bool { return true }) {
		if role.NoStore {
			r.note("OpenBao does not keep the certificates of %s: make sure that they have been renewed", role.Path())
		}
	}
}

// planRetirement marks the old keys, and deletes the issuers and then the keys.
func (r *Replacement) planRetirement(a *authority) {
	toDelete, keys := r.issuersToDelete(a), a.retiredKeys(r.bao)
	var changes []openbao.Change
	var names []string
	for _, ca := range fleet.Where(toDelete, func(ca *openbao.CA) bool { return ca.Key != "" && !a.isKeyStillUsed(ca.Key, toDelete) }) {
		path := ca.Mount + "/key/" + ca.Key
		changes, keys = append(changes, openbao.Write(path, openbao.Fields{"key_name": retiredPrefix + ca.Key})), fleet.Union(keys, path)
		names = append(names, fmt.Sprintf("%q in %s", commonName(ca.Certificate()), ca.Mount))
	}
	for _, ca := range fleet.Union(a.oldIssuers(), a.signer()) { // a chain must not name an issuer that is gone
		changes = append(changes, openbao.Patch(ca.Path(), openbao.Fields{"manual_chain": []string{}}))
	}
	for _, ca := range toDelete {
		changes = append(changes, openbao.Delete(ca.Path()))
	}
	for _, path := range keys {
		changes = append(changes, openbao.Delete(path))
	}
	r.add("delete with their keys: "+cmp.Or(strings.Join(names, ", "), "what is left of the old CAs of "+a.mount), changes...)
}

// issuersToDelete returns the issuers to delete, in their order. The root goes before the CAs below it, which
// would otherwise look like those of others. Of these the lowest goes first, or it would lose its way to the root.
func (r *Replacement) issuersToDelete(a *authority) []*openbao.CA {
	toDelete, old := fleet.Where(a.cas, func(ca *openbao.CA) bool { return ca.Mount == a.mount && a.isCrossCert(ca) }), a.oldIssuers()
	if keyIssuer, foreign := a.issuerWithKey(a.root), a.foreignCertificates(r.bao); len(foreign) > 0 {
		r.note("%q stays in %s with its key: it has also signed for others, such as %q", commonName(a.root), keyIssuer.Mount, strings.Join(foreign[0].Names, ", "))
	} else if keyIssuer != nil {
		toDelete = append(toDelete, keyIssuer)
	}
	slices.Reverse(old)
	return fleet.Union(toDelete, old...)
}

// isKeyStillUsed reports whether a key is also that of an issuer that is not deleted.
func (a *authority) isKeyStillUsed(keyID string, toDelete []*openbao.CA) bool {
	return a.find(func(ca *openbao.CA) bool { return ca.Key == keyID && !slices.Contains(toDelete, ca) }) != nil
}

// retiredKeys returns the paths of the keys that an interrupted run has left without an issuer.
func (a *authority) retiredKeys(bao *openbao.Client) (paths []string) {
	for _, mount := range fleet.Union([]string{a.mount}, a.nextRootIssuer().Mount) {
		for id, key := range bao.PKIKeys(mount) {
			if key.Name == retiredPrefix+id && !a.isKeyStillUsed(id, nil) {
				paths = append(paths, mount+"/key/"+id)
			}
		}
	}
	return paths
}
