// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"crypto/x509"
	"slices"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
)

// checkRootControl finds ways in which a token without access to the root's mount could change the
// roots that hosts trust, and signs that it has happened.
func (a *auditor) checkRootControl() {
	var cas []*openbao.CA
	for _, mount := range a.bao.PKI {
		cas = append(cas, a.bao.CAs(mount)...)
	}
	try := a.bao.Try()
	f := try.Fleet()
	if err := try.Err(); err != nil {
		a.found.Notes = append(a.found.Notes, "cannot check where the keys of the fleet's roots are: "+err.Error())
	}
	if f.Digest == "" {
		a.checkUnlimitedSigners(cas)
		return
	}
	var roots []*x509.Certificate
	for _, m := range f.PKIs() {
		roots = append(roots, m.Roots()...)
	}
	for _, ca := range unlimitedIntermediates(cas, roots) {
		a.find(KindAuthority, unlimitedHint, "%s", describeUnlimited(ca.Certificate(), ca.Mount))
	}
	a.checkRootKeys(f.PKI, cas)
}

// checkUnlimitedSigners checks a setup without a join document. The roots that hosts pin are
// unknown there, so it reports each intermediate that signs for hosts and has no path length limit.
func (a *auditor) checkUnlimitedSigners(cas []*openbao.CA) {
	var mounts []string
	for _, role := range a.roles {
		if a.isHost[role.Host()] {
			mounts = fleet.Union(mounts, role.Mount)
		}
	}
	for _, ca := range cas {
		c := ca.Certificate()
		if ca.Default && slices.Contains(mounts, ca.Mount) && !joindoc.IsRoot(c) && c.MaxPathLen < 0 {
			a.find(KindAuthority, "upgrade omen-agent on every host, and have the root sign a new intermediate with max_path_length=0",
				"%s", describeUnlimited(c, ca.Mount))
		}
	}
}

// checkRootKeys finds a root of the hosts whose key is in the issuing mount, or in an unrelated mount.
func (a *auditor) checkRootKeys(m joindoc.Mount, cas []*openbao.CA) {
	mounts := openbao.Get[struct{ Secret openbao.Mounts }](a.bao, "sys/internal/ui/mounts").Secret
	hosts := &authority{mount: m.Path, roots: m.Roots(), cas: cas}
	if hosts.signer() == nil || hosts.flat() {
		return
	}
	createdByOmen := mounts[m.Path+"/"].Description == signerMark
	for _, root := range hosts.roots {
		switch home := hosts.home(root); {
		case home == nil:
		case home.Mount == m.Path:
			a.find(KindAuthority, "create a root in a mount of its own: omen ca replace",
				"the key of the root %q is in the issuing mount, so a token for %s can choose the next root", nameOf(root), m.Path)
		case createdByOmen && !slices.Contains(DedicatedRootMounts(m.Path), home.Mount):
			a.find(KindAuthority, foreignRootHint, "the key of the root %q (SHA-256 %s) is in %s; omen creates it in %s",
				nameOf(root), fingerprint(root), home.Mount, rootMountOf(m.Path))
		}
	}
}
