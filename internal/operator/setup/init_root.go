// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"crypto/x509"
	"slices"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/x509util"
)

// rootsFromFlag parses the certificates given with --pki-root.
func (i *initializer) rootsFromFlag() []*x509.Certificate {
	if i.opts.PKIRoot == "" {
		return nil
	}
	roots, err := pemutil.ParseCertificates([]byte(i.opts.PKIRoot))
	i.Bao.WithErrorPrefix("read the file of --pki-root").Fail(err)
	return roots
}

// documentMount returns the join document's entry for a PKI mount. current is the entry in the
// current document, or nil.
//
// Once the fleet uses a mount, its roots change in only two cases: the operator names the new root,
// or the new root was created in the same mount as the current root. The mount's chain is not
// trusted, because anyone who can write to the mount controls it, and "omen apply" distributes the
// roots to every host.
func (i *initializer) documentMount(path string, current *joindoc.Mount) joindoc.Mount {
	if i.defaultChains[path] == nil {
		return joindoc.Mount{Path: path} // this plan will create the CA
	}
	signer := i.defaultChains[path][0]
	inUse := current != nil && current.Path == path
	for _, named := range i.rootsFromFlag() {
		alreadyPinned := inUse && slices.ContainsFunc(current.Roots(), named.Equal)
		if x509util.IsSelfSignedCA(named) && !alreadyPinned && joindoc.ChainsTo(signer, named, i.knownCAs) {
			return i.adoptRoot(path, named)
		}
	}
	if inUse && slices.ContainsFunc(current.Roots(), func(root *x509.Certificate) bool { return joindoc.ChainsTo(signer, root, i.knownCAs) }) {
		return *current // keeps both roots during a CA rotation
	}
	root := i.findRoot(path)
	if root == nil {
		return joindoc.Mount{Path: path}
	}
	if inUse && !i.sharesRootMount(root, current) {
		i.Bao.Failf(RootMismatchHint(path), "the CA of %s no longer chains to the fleet's root, but to %q (SHA-256 %s)", path, x509util.CommonName(root), x509util.Fingerprint(root))
	}
	return i.adoptRoot(path, root)
}

// sharesRootMount reports whether one PKI mount holds both the key of root and the key of a current
// root. The issuing mount does not count. Such a root is safe to adopt, because any token that
// could create it already controls the current root.
func (i *initializer) sharesRootMount(root *x509.Certificate, current *joindoc.Mount) bool {
	for _, mount := range lists.Subtract(i.mounts.PathsOfType("pki"), current.Path) {
		cas := i.Bao.Child().CAs(mount) // ignore errors from mounts that omen does not manage
		hasKeyOf := func(cert *x509.Certificate) bool {
			return slices.ContainsFunc(cas, func(ca *openbao.CA) bool { return ca.KeyID != "" && ca.Certificate().Equal(cert) })
		}
		if hasKeyOf(root) && slices.ContainsFunc(current.Roots(), hasKeyOf) {
			return true
		}
	}
	return false
}

// adoptRoot returns the join document's entry for an existing root, and adds a note with the root's
// fingerprint.
func (i *initializer) adoptRoot(path string, root *x509.Certificate) joindoc.Mount {
	i.Notef("hosts will trust the root %q of %s (SHA-256 %s)", x509util.CommonName(root), path, x509util.Fingerprint(root))
	return joindoc.Mount{Path: path, Root: x509util.EncodePEM(root)}
}

// RootMismatchHint returns the hint for a mount whose CA does not chain to a root in the join
// document.
func RootMismatchHint(mount string) string {
	return "anyone who can write to " + mount + " can cause this. If you did not replace the CA, restore its default issuer. " +
		"If you did, pass your own copy of the new root: omen init --pki-root FILE"
}

// findRoot follows the chain of a mount's default issuer up to its root. It records an error and
// returns nil if the root is unknown.
func (i *initializer) findRoot(path string) *x509.Certificate {
	ca := i.defaultChains[path][0]
	isParent := func(parent *x509.Certificate) bool { return ca.CheckSignatureFrom(parent) == nil }
	for range 8 { // more than the longest chain that a client accepts
		if isParent(ca) {
			return ca
		}
		if idx := slices.IndexFunc(i.knownCAs, isParent); idx >= 0 {
			ca = i.knownCAs[idx]
		}
	}
	i.Bao.Failf("pass the root certificate with --pki-root FILE",
		"the chain of %s ends in %q, which is not a root certificate, and OpenBao does not have the CA that signed it", path, ca.Subject)
	return nil
}

// warnAboutNewRoots adds a warning for each root that an existing fleet would get, and does not have yet.
func (i *initializer) warnAboutNewRoots() {
	const warning = "this gives the existing fleet a new root CA for %s. Clients that trust only the old root will reject every new certificate"
	if i.current.PKI.Path == "" {
		// Hosts' policies also exist if the fleet was set up by hand, or has lost its auth method.
		rootMount := i.newRootMounts[i.desired.PKI.Path]
		createsRoot := rootMount != "" && i.defaultChains[rootMount] == nil
		if createsRoot && len(i.Bao.Child().HostPolicies()) > 0 {
			i.Warnf(warning, i.desired.PKI.Path)
		}
		return
	}
	if !i.keepsRoot(i.current.PKI, i.desired.PKI) {
		i.Warnf(warning, i.desired.PKI.Path)
	}
	if current := i.current.KeylimeClients; current != nil && !i.keepsRoot(*current, *i.desired.KeylimeClients) {
		i.Warnf(warning, current.Path)
	}
}

// keepsRoot reports whether the desired mount will issue under a root of the current mount.
func (i *initializer) keepsRoot(current, desired joindoc.Mount) bool {
	roots := desired.Roots()
	if rootMount, createsCA := i.newRootMounts[desired.Path]; createsCA {
		roots = i.defaultChains[rootMount]
	}
	return len(roots) > 0 && slices.ContainsFunc(current.Roots(), roots[0].Equal)
}
