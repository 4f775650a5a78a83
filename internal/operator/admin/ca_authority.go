// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"slices"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/issuer"
)

// authority is the CA of one mount of the fleet, with its successor while it is replaced.
type authority struct {
	mount  string
	roots  []*x509.Certificate // of the join document
	root   *x509.Certificate   // the first of them: the one that is replaced
	next   *x509.Certificate   // the new root, as recorded in a join document; nil if there is none yet
	mounts []string            // that may have the root; the own one is first
	cas    []*openbao.CA       // of all these mounts

	oldTree []*openbao.CA // the issuers of root, and of the CAs below it

	// allowUnmarkedCross is set if every host already trusts the new root. A cross certificate
	// without the mark of [issuer.CrossSerial], as omen v0.2 made them, then needs no replacement.
	allowUnmarkedCross bool
}

// readAuthorities reads the CA of the hosts, followed by that of Keylime's clients if there is one.
func readAuthorities(bao *openbao.Client, f openbao.Fleet) (authorities []*authority) {
	for _, m := range f.PKIs() {
		if bao.Err() != nil || len(authorities) > 0 && authorities[0].mount == m.Path {
			break
		}
		roots := m.Roots()
		a := &authority{mount: m.Path, roots: roots, root: roots[0], mounts: fleet.Union([]string{m.Path, rootMountOf(m.Path)}, bao.PKI...)}
		if len(roots) > 1 {
			a.next = roots[len(roots)-1]
		}
		a.read(bao)
		if a.signer() == nil {
			bao.Failf("create one with omen init", "%s has no CA", a.mount)
		} else if !slices.ContainsFunc(roots, func(root *x509.Certificate) bool { return slices.Contains(a.descendants(root), a.signer()) }) {
			bao.Failf(OtherRootHint(a.mount), "the CA of %s is not below a root of the join document", a.mount)
		}
		authorities = append(authorities, a)
	}
	if bao.Err() != nil {
		return nil
	}
	return authorities
}

// read reads the CAs again. OpenBao denies the question about a mount that does not exist.
func (a *authority) read(bao *openbao.Client) {
	a.cas = nil
	for _, mount := range a.mounts {
		child := bao.Try()
		if a.cas = append(a.cas, child.CAs(mount)...); mount == a.mount || !openbao.Denied(child.Err()) {
			bao.Fail(child.Err())
		}
	}
	a.oldTree = a.descendants(a.root)
}

// find returns the first CA that fits, or nil.
func (a *authority) find(match func(*openbao.CA) bool) *openbao.CA {
	if idx := slices.IndexFunc(a.cas, match); idx >= 0 {
		return a.cas[idx]
	}
	return nil
}

// findInMount returns the first CA of the authority's own mount that fits, or nil.
func (a *authority) findInMount(match func(*openbao.CA) bool) *openbao.CA {
	return a.find(func(ca *openbao.CA) bool { return ca.Mount == a.mount && match(ca) })
}

// signer returns the CA that issues certificates now.
func (a *authority) signer() *openbao.CA {
	return a.findInMount(func(ca *openbao.CA) bool { return ca.Default })
}

// issuerWithKey returns the issuer that has a root with its key, or nil if the key is not in OpenBao.
func (a *authority) issuerWithKey(root *x509.Certificate) *openbao.CA {
	return a.find(func(ca *openbao.CA) bool { return ca.Key != "" && ca.Certificate().Equal(root) })
}

// nextRootIssuer returns the issuer of the new root, or nil if there is none yet. It matches the
// certificate only: anyone who can write to a PKI mount can choose the names of its issuers.
func (a *authority) nextRootIssuer() *openbao.CA {
	if a.next == nil {
		return nil
	}
	return a.findIssuer(a.next)
}

// findIssuer returns an issuer that has a root, if possible with its key, or nil.
func (a *authority) findIssuer(root *x509.Certificate) *openbao.CA {
	return cmp.Or(a.issuerWithKey(root), a.find(func(ca *openbao.CA) bool { return ca.Certificate().Equal(root) }))
}

// isCrossCert reports whether a CA is the new root as the old one has signed it.
func (a *authority) isCrossCert(ca *openbao.CA) bool {
	c := ca.Certificate()
	return a.next != nil && c.IsCA && isIssuerOf(a.root, c) && bytes.Equal(c.RawSubject, a.next.RawSubject) &&
		bytes.Equal(c.RawSubjectPublicKeyInfo, a.next.RawSubjectPublicKeyInfo)
}

// crossCert returns the cross certificate that hosts need, or nil if the old root has yet to sign it.
func (a *authority) crossCert() *openbao.CA {
	marked := a.findInMount(func(ca *openbao.CA) bool {
		return a.isCrossCert(ca) && ca.Certificate().SerialNumber.Cmp(issuer.CrossSerial(a.next)) == 0
	})
	if marked == nil && a.allowUnmarkedCross {
		return a.findInMount(a.isCrossCert)
	}
	return marked
}

// descendants returns the issuers of a root and of all CAs below it. It does not pass the cross certificate.
func (a *authority) descendants(root *x509.Certificate) (found []*openbao.CA) {
	for queue := []*x509.Certificate{root}; len(queue) > 0; queue = queue[1:] {
		for _, ca := range a.cas {
			if !slices.Contains(found, ca) && isIssuerOf(queue[0], ca.Certificate()) && !a.isCrossCert(ca) {
				found, queue = append(found, ca), append(queue, ca.Certificate())
			}
		}
	}
	return found
}

// nextSigner returns the CA that issues certificates below the new root, or nil. A root that issues
// them itself is followed by one that does so too.
func (a *authority) nextSigner() *openbao.CA {
	next := a.nextRootIssuer()
	return a.findInMount(func(ca *openbao.CA) bool {
		return next != nil && ca.Key != "" && isIssuerOf(next.Certificate(), ca.Certificate()) && joindoc.IsRoot(ca.Certificate()) == a.rootIsSigner()
	})
}

// rootIsSigner reports whether the root issues certificates itself.
func (a *authority) rootIsSigner() bool {
	return slices.ContainsFunc(a.roots, a.signer().Certificate().Equal)
}

// hasSwitched reports whether certificates come from below the new root.
func (a *authority) hasSwitched() bool { return !slices.Contains(a.oldTree, a.signer()) }

func isIssuerOf(ca, c *x509.Certificate) bool {
	return bytes.Equal(c.RawIssuer, ca.RawSubject) && c.CheckSignatureFrom(ca) == nil
}

// fingerprint returns the SHA-256 of a certificate, as hosts report it.
func fingerprint(c *x509.Certificate) string { return report.Digest(c.Raw) }
