// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"crypto/x509"
	"slices"
	"strings"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
)

// RestoreWarning lists what an operator has to repeat after OpenBao was restored from a snapshot.
const RestoreWarning = "A restore undoes all changes since the snapshot. Repeat any quarantines, host removals, TPM replacements and bans, " +
	"certificate revocations, changes of secrets, policies and boot baselines, and CA replacements."

// RootState says how the roots that a host reports relate to the CA that issues its certificates.
type RootState int

// The states of a host's roots.
const (
	// RootsMatch means that the host accepts the issuing CA, or that there is nothing to compare.
	RootsMatch RootState = iota
	// RootsBehind means that the host has missed a change of the fleet's roots. A join repairs that.
	RootsBehind
	// RootsAhead means that the host has moved on from the root that OpenBao issues from, as after a
	// restore of an older snapshot. That root may have been retired because it was stolen.
	RootsAhead
)

// RootCheck compares the roots that hosts report with the issuing CA of one PKI mount.
type RootCheck struct {
	listedRoots []*x509.Certificate // the mount's roots in the join document
	issuerRoots []*x509.Certificate // those of them that the issuing CA leads to
	digest      string
	knownRoots  func() []string
}

// NewRootCheck returns the check for a mount of the join document with this digest. chain is that
// of the issuing CA. knownRoots returns the fingerprints of the roots in all stored join documents;
// it is only called for a host that lacks a root.
func NewRootCheck(mount joindoc.Mount, chain []*x509.Certificate, digest string, knownRoots func() []string) RootCheck {
	return RootCheck{listedRoots: mount.Roots(), issuerRoots: mount.RootsAbove(chain), digest: digest, knownRoots: knownRoots}
}

// Compare returns the state of a host's roots, and the root that the host lacks, if any.
func (c RootCheck) Compare(r *report.Report) (RootState, *x509.Certificate) {
	trusted := slices.Concat(r.Roots, r.SystemRoots)
	isTrusted := func(root *x509.Certificate) bool { return slices.Contains(trusted, report.Digest(root.Raw)) }
	if len(trusted) == 0 || len(c.issuerRoots) == 0 || slices.ContainsFunc(c.issuerRoots, isTrusted) {
		return RootsMatch, nil
	}
	missing := c.issuerRoots[len(c.issuerRoots)-1]
	if r.Document == c.digest || slices.ContainsFunc(c.listedRoots, isTrusted) || len(Minus(trusted, c.knownRoots()...)) > 0 {
		return RootsAhead, missing
	}
	return RootsBehind, missing
}

// rootChecks returns the check for each PKI mount of the fleet.
func (o *Observed) rootChecks() map[string]RootCheck {
	checks := map[string]RootCheck{}
	for _, mount := range o.PKIs() {
		checks[mount.Path] = NewRootCheck(*mount, o.Authorities[mount.Path], o.Digest, o.KnownRoots)
	}
	return checks
}

// TrustRootCommand returns the command by which an operator makes hosts trust the roots of a join
// document, although they have retired them.
func TrustRootCommand(document *joindoc.Document) string {
	var flags []string
	for _, fingerprint := range RootDigests(document) {
		flags = append(flags, "--trust-root", fingerprint)
	}
	return "omen apply " + strings.Join(flags, " ")
}

// compareRoots finds a host that would reject the certificates which OpenBao issues now. An equal
// join document is no proof, because hosts follow a CA replacement without joining again.
func (dc *driftCollector) compareRoots(r *report.Report) {
	if len(dc.options.TrustRoots) > 0 {
		dc.needsJoin = true // after a restore, the stored report is also from the snapshot
	}
	for _, mount := range dc.requiredMounts(dc.host) {
		state, root := dc.rootChecks[mount].Compare(r)
		switch {
		case state == RootsMatch:
		case state == RootsBehind || dc.isNewMount(r, mount) || slices.Contains(dc.options.TrustRoots, report.Digest(root.Raw)):
			dc.addJoinDrift(true, "does not trust the root %q", root.Subject.CommonName)
		default:
			dc.needsTrustRoot = true
			dc.addDrift(true, "if OpenBao was restored from an older snapshot, and no key of its roots was stolen, run "+TrustRootCommand(&dc.observed.Document),
				"has retired the root %q, from which OpenBao issues", root.Subject.CommonName).NeedsRoot = true
		}
	}
}

// isNewMount reports whether the fleet has moved to a mount since the host joined. The host cannot
// have retired a root of a mount that it has never used.
func (c *comparison) isNewMount(r *report.Report, mount string) bool {
	joinedWith := c.observed.Earlier[r.Document]
	return joinedWith != nil && !slices.Contains(openbao.Fleet{Document: *joinedWith}.Mounts(), mount)
}

// requiredMounts returns the PKI mounts whose roots a host needs.
func (c *comparison) requiredMounts(h *Host) (mounts []string) {
	if h.Trust == On {
		mounts = append(mounts, c.observed.PKI.Path)
	}
	for _, cert := range h.Certificates() {
		mounts = Union(mounts, c.observed.MountOf(cert.Name))
	}
	return mounts
}

// isUnrecorded reports whether a host has a certificate that OpenBao should know, but does not.
func (dc *driftCollector) isUnrecorded(r *openbao.Report, cert Certificate, serial string) bool {
	if dc.isNewMount(&r.Report, dc.observed.MountOf(cert.Name)) {
		return false // the certificate is in the mount that the fleet used before
	}
	role := dc.observed.Roles[dc.observed.rolePath(cert)]
	return (role == nil || !role.NoStore) && openbao.IsSerialNumber(serial) && r.ExpectsRecords(dc.observed.Time)
}

// warnAboutRestore warns once if any host shows that OpenBao has gone back in time.
func (c *comparison) warnAboutRestore() {
	if slices.ContainsFunc(c.diff.Gaps, func(drift *Gap) bool { return drift.NeedsRoot || drift.unrecorded }) {
		c.warnf("OpenBao seems to have been restored from an older snapshot. %s", RestoreWarning)
	}
}

// checkTrustRoots refuses a fingerprint that is not that of a root of the fleet.
func (c *comparison) checkTrustRoots() {
	for _, fingerprint := range Minus(c.options.TrustRoots, RootDigests(&c.observed.Document)...) {
		c.add(0, "omen ca shows the fingerprints", "--trust-root: the fleet has no root with the SHA-256 %s", fingerprint)
	}
}

// RootDigests returns the fingerprints of the roots that join documents list.
func RootDigests(documents ...*joindoc.Document) (digests []string) {
	for _, document := range documents {
		for _, mount := range document.PKIs() {
			for _, root := range mount.Roots() {
				digests = Union(digests, report.Digest(root.Raw))
			}
		}
	}
	return digests
}
