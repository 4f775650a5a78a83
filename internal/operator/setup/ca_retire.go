// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/x509util"
)

// validCertificates returns the valid certificates in a mount that the given CAs have signed,
// excluding the fleet's own CAs. A certificate is included if OpenBao does not list its issuer.
func (a *authority) validCertificates(bao *openbao.Client, mount string, cas ...*openbao.CA) []openbao.IssuedCertificate {
	return lists.Filter(bao.ValidCertificates(mount), func(issued openbao.IssuedCertificate) bool {
		isSigner := func(ca *openbao.CA) bool {
			return issued.Issuer == "" || issued.Issuer == ca.Certificate().Subject.String()
		}
		return slices.ContainsFunc(cas, isSigner) && !a.isFleetCA(bao, issued)
	})
}

// isFleetCA reports whether a certificate is a CA with the same name as one of the fleet's CAs. It
// compares names, because an interrupted run may have signed a CA that was never used. An intermediate
// whose key is in another mount is not the fleet's, whatever its name.
func (a *authority) isFleetCA(bao *openbao.Client, issued openbao.IssuedCertificate) bool {
	hasNameOf := func(c *x509.Certificate) bool { return slices.Contains(issued.Names, c.Subject.CommonName) }
	if !hasNameOf(a.root) && a.findInMount(func(ca *openbao.CA) bool { return hasNameOf(ca.Certificate()) }) == nil {
		return false
	}
	c := bao.Certificate(issued.Mount, issued.Serial)
	if c == nil || !c.IsCA {
		return false
	}
	isUsedElsewhere := func(ca *openbao.CA) bool {
		return ca.KeyID != "" && ca.Mount != a.mount && ca.Mount != issued.Mount && ca.Certificate().Equal(c)
	}
	return x509util.IsSelfSignedCA(c) || a.find(isUsedElsewhere) == nil
}

// retiredKeyPrefix is added to the name of a CA key to mark the key for deletion. OpenBao requires
// deleting a key's issuers first. Without the prefix, a resumed run could not tell which keys
// belonged to the deleted issuers.
const retiredKeyPrefix = "omen-retired-"

// planDelete plans to delete the old CAs. It waits until all hosts trust the new roots, no
// certificate from the old CAs is still valid, and no role names an old CA. The join document is
// published last, because publishing it ends the rotation.
func (r *Rotation) planDelete() {
	if !r.checkHostsTrustNextRoots() {
		return
	}
	for _, a := range r.authorities {
		r.countOldCertificates(a)
		r.PinnedRoles = append(r.PinnedRoles, rolesUsing(r.Bao, a.mount, a.oldIssuers()...)...)
	}
	if r.OldCertificates > 0 || len(r.PinnedRoles) > 0 {
		return
	}
	newRootPEM := func(a *authority) string { return x509util.EncodePEM(a.nextRootIssuer().Certificate()) }
	// OpenBao stores only a few join documents, so that must not fail once the old CAs are gone.
	r.planDraft("store a join document that lists only the new roots", newRootPEM)
	for _, a := range r.authorities {
		r.planDefaultRoot(a)
		r.planRetirement(a)
	}
	r.Notef(`from now on, phones, browsers and other clients that trust only the old root refuse all certificates. Run "omen ca" to see the new root`)
	if len(r.opts.SkipHosts) > 0 {
		r.Notef("a host that does not trust the new roots yet must join again. Skipped hosts: %s", strings.Join(r.opts.SkipHosts, ", "))
	}
	r.planPublish("publish the join document that lists only the new roots", newRootPEM)
}

// oldIssuers returns the CAs in the issuing mount that belong to the old root's hierarchy.
func (a *authority) oldIssuers() []*openbao.CA {
	return lists.Filter(a.oldHierarchy, func(ca *openbao.CA) bool { return ca.Mount == a.mount })
}

func (r *Rotation) countOldCertificates(a *authority) {
	for _, issued := range a.validCertificates(r.Bao, a.mount, a.oldIssuers()...) {
		r.OldCertificates++
		if r.LastOldCertificate == nil || issued.NotAfter.After(r.LastOldCertificate.NotAfter) {
			r.LastOldCertificate = &issued
		}
	}
	for _, role := range allRoles(r.Bao, a.mount) {
		if role.NoStore {
			r.Notef("OpenBao does not store the certificates of %s, so check yourself that they have been renewed", role.Path())
		}
	}
}

// planRetirement adds the step that marks the old CA keys with retiredKeyPrefix, deletes the old
// issuers, and then deletes those keys.
func (r *Rotation) planRetirement(a *authority) {
	toDelete := r.issuersToDelete(a)
	keys := a.retiredKeys(r.Bao)
	var changes []openbao.Change
	var names []string
	for _, ca := range lists.Filter(toDelete, func(ca *openbao.CA) bool { return ca.KeyID != "" && !a.isKeyStillUsed(ca.KeyID, toDelete) }) {
		path := ca.Mount + "/key/" + ca.KeyID
		changes = append(changes, openbao.Write(path, openbao.Fields{"key_name": retiredKeyPrefix + ca.KeyID}))
		keys = lists.Union(keys, path)
		names = append(names, fmt.Sprintf("%q in %s", x509util.CommonName(ca.Certificate()), ca.Mount))
	}
	// Reset the manual chains, which must not refer to a deleted issuer.
	for _, ca := range lists.Union(a.oldIssuers(), a.signer()) {
		changes = append(changes, openbao.Patch(ca.Path(), openbao.Fields{"manual_chain": []string{}}))
	}
	for _, ca := range toDelete {
		changes = append(changes, openbao.Delete(ca.Path()))
	}
	for _, path := range keys {
		changes = append(changes, openbao.Delete(path))
	}
	description := "delete the old CAs and their keys: " + cmp.Or(strings.Join(names, ", "), "the remaining entries in "+a.mount)
	if len(keys) == 0 {
		description = "remove the old root from the chain of " + a.mount
	}
	r.Add(description, changes...)
}

// issuersToDelete returns the old issuers in an order that is safe to interrupt. From a mount that omen
// did not create, it returns only the cross certificates.
//
// The root comes before its intermediates. Otherwise a resumed run would mistake the deleted
// intermediates for certificates that the root signed outside the fleet. The intermediates follow
// bottom-up, so that the remaining ones still chain to the root.
func (r *Rotation) issuersToDelete(a *authority) []*openbao.CA {
	toDelete := lists.Filter(a.cas, func(ca *openbao.CA) bool { return ca.Mount == a.mount && a.isCrossCert(ca) })
	old := a.oldIssuers()
	keyIssuer := a.issuerWithKey(a.root)
	if use := a.otherUseOfRoot(r.Bao); use != "" {
		r.Notef("%q and its key stay in %s, because %s", x509util.CommonName(a.root), keyIssuer.Mount, use)
	} else if keyIssuer != nil {
		old = append(lists.Subtract(old, keyIssuer), keyIssuer)
	}
	slices.Reverse(old)
	mounts := visibleMounts(r.Bao)
	for _, ca := range old {
		switch {
		case isOmenMount(mounts, ca.Mount):
			toDelete = append(toDelete, ca)
		case ca.KeyID != "":
			r.Notef("%q and its key stay in %s, because omen did not create that mount. It still publishes its CRL, and can still sign for clients that trust the old root",
				x509util.CommonName(ca.Certificate()), ca.Mount)
		}
	}
	return toDelete
}

// isKeyStillUsed reports whether a key belongs to an issuer that is not in toDelete.
func (a *authority) isKeyStillUsed(keyID string, toDelete []*openbao.CA) bool {
	return a.find(func(ca *openbao.CA) bool { return ca.KeyID == keyID && !slices.Contains(toDelete, ca) }) != nil
}

// retiredKeys returns the paths of the CA keys that an interrupted run marked for deletion and left
// without an issuer.
func (a *authority) retiredKeys(bao *openbao.Client) (paths []string) {
	for _, mount := range lists.Union([]string{a.mount}, a.nextRootIssuer().Mount) {
		if !isOmenMount(visibleMounts(bao), mount) { // an earlier version has marked keys there too
			continue
		}
		for id, key := range bao.PKIKeys(mount) {
			if key.Name == retiredKeyPrefix+id && !a.isKeyStillUsed(id, nil) {
				paths = append(paths, mount+"/key/"+id)
			}
		}
	}
	slices.Sort(paths) // the plan is compared with a second plan
	return paths
}
