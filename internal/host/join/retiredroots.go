// SPDX-License-Identifier: Apache-2.0

package join

import (
	"bytes"
	"crypto/x509"
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/x509util"
)

// This file prevents a host from trusting a retired root CA again by accident. A root may have been
// retired because its key was stolen. If OpenBao is later restored from a snapshot, it publishes
// that root again. A host therefore trusts a retired root only if the join command names the root's
// fingerprint. The same holds for the CAs of OpenBao's listener.

// rootHistory lists the roots that a joined host trusts now, and the roots that it joined with.
type rootHistory struct {
	document      *joindoc.Document   // the saved join document; nil if the host has not joined
	currentRoots  []*x509.Certificate // roots in the current CA files
	originalRoots []*x509.Certificate // roots in the saved join document
	listenerCAs   []*x509.Certificate // CAs of OpenBao's listener in the saved join document
}

// readRootHistory reads the host's current and original roots. It returns an empty history for a
// host that has not joined.
func (h *hostState) readRootHistory() (rootHistory, error) {
	if h.stage != stageJoined {
		return rootHistory{}, nil
	}
	document, err := joindoc.Parse(h.document)
	if err != nil {
		return rootHistory{}, err
	}
	files, err := h.caFilesFor(&plan{document: document, rawDocument: h.document})
	if err != nil {
		return rootHistory{}, err
	}
	history := rootHistory{document: document, originalRoots: document.Roots(), listenerCAs: document.ServerCAs()}
	for _, name := range []string{pkiRootName, clientsRootName} {
		roots, _ := pemutil.ParseCertificates([]byte(files[name])) // cannot fail: caFilesFor has replaced any damaged file
		history.currentRoots = append(history.currentRoots, roots...)
	}
	return history, nil
}

// requestsNewTrustRoot reports whether j.TrustRoots names a root CA that is not in the host's
// current CA files. It returns true if those files cannot be read, so that makePlan runs and
// reports the error.
func (j *Join) requestsNewTrustRoot(h *hostState) bool {
	if h.stage != stageJoined || len(j.TrustRoots) == 0 {
		return false
	}
	history, err := h.readRootHistory()
	return err != nil || slices.ContainsFunc(j.TrustRoots, func(fingerprint string) bool {
		return !slices.ContainsFunc(slices.Concat(history.currentRoots, history.listenerCAs), func(root *x509.Certificate) bool { return report.Digest(root.Raw) == fingerprint })
	})
}

// checkRoots rejects a plan that would trust a retired root CA, unless j.TrustRoots names that
// root. It also rejects a fingerprint in j.TrustRoots that matches no root in the document.
func (j *Join) checkRoots(h *hostState, p *plan) error {
	offeredRoots := p.document.Roots()
	for _, fingerprint := range j.TrustRoots {
		if !slices.ContainsFunc(slices.Concat(offeredRoots, p.document.ServerCAs()), func(root *x509.Certificate) bool { return report.Digest(root.Raw) == fingerprint }) {
			return errhint.Errorf(`compare it with the fingerprints that "omen ca" shows on the operator's machine`, "--trust-root: the join document has no root with the SHA-256 %s", fingerprint)
		}
	}
	if h.stage != stageJoined || p.keepsCAFiles(h) {
		return nil
	}
	history, err := h.readRootHistory()
	if err != nil {
		return err
	}
	retiredFingerprints, err := trust.RetiredRoots(h.dir.joinDirPath())
	if err != nil {
		return err
	}
	retired := lists.Filter(x509util.Subtract(offeredRoots, history.currentRoots), func(root *x509.Certificate) bool {
		return slices.Contains(retiredFingerprints, report.Digest(root.Raw)) || slices.ContainsFunc(history.originalRoots, root.Equal)
	})
	for _, root := range retired {
		if !slices.Contains(j.TrustRoots, report.Digest(root.Raw)) {
			return errhint.Errorf(h.retiredRootHint(history, p.document, retired), "the join document has the root %q, which this host has retired", root.Subject.CommonName)
		}
	}
	return j.checkListenerCAs(h, p, history.listenerCAs)
}

// retiredRootHint returns the hint for a join document with retired roots. If the host has moved to another
// fleet, it has also withdrawn the listener's CAs, so the hint lists them too.
func (h *hostState) retiredRootHint(history rootHistory, next *joindoc.Document, retired []*x509.Certificate) string {
	const action = `add this to the join command or to "omen apply": --trust-root `
	fingerprints := x509util.Fingerprints(retired)
	if !history.isOtherFleet(next) {
		return "if OpenBao was restored from a snapshot, or another fleet has taken this host, check that the key of each retired root is safe. Then " +
			action + strings.Join(fingerprints, " --trust-root ")
	}
	withdrawn, _ := trust.ListenerHistory(h.dir.joinDirPath()) // checkListenerCAs reports the error once the roots are named
	for _, fingerprint := range x509util.Fingerprints(x509util.Subtract(next.ServerCAs(), history.listenerCAs)) {
		if slices.Contains(withdrawn, fingerprint) {
			fingerprints = lists.Union(fingerprints, fingerprint)
		}
	}
	return "this host now belongs to " + history.document.DescribeFleet() + ". If that fleet has taken the host by mistake, or OpenBao was restored from a snapshot, " +
		"check that the key of each retired CA is safe. Then " + action + strings.Join(fingerprints, " --trust-root ")
}

// checkListenerCAs rejects a plan that brings back a withdrawn listener CA, or that removes a listener
// CA by returning to an earlier join document. j.TrustRoots overrides that.
func (j *Join) checkListenerCAs(h *hostState, p *plan, current []*x509.Certificate) error {
	retired, err := trust.ListenerHistory(h.dir.joinDirPath())
	if err != nil {
		return err
	}
	isNamed := func(ca *x509.Certificate) bool { return slices.Contains(j.TrustRoots, x509util.Fingerprint(ca)) }
	const hint = `if this is an old join command, replace it with the output of "omen join-command". If OpenBao was restored from a snapshot, ` +
		`publish the listener's CAs again with "omen init --listener-ca FILE". To go back on purpose, add this to the join command or to "omen apply": --trust-root `
	offered := p.document.ServerCAs()
	for _, ca := range x509util.Subtract(offered, current) {
		if slices.Contains(retired, x509util.Fingerprint(ca)) && !isNamed(ca) {
			return errhint.Errorf(hint+x509util.Fingerprint(ca), "the join document has the listener CA %q, which was withdrawn from this host", ca.Subject.CommonName)
		}
	}
	removed := x509util.Subtract(current, offered)
	switch {
	case len(removed) == 0, len(offered) == 0:
		return nil
	case slices.ContainsFunc(offered, isNamed): // the operator goes back on purpose
		return nil
	case slices.Contains(retired, joindoc.Digest(p.rawDocument)):
		return errhint.Errorf(hint+x509util.Fingerprint(offered[0]), "this host has already replaced the join document, which lacks the newer listener CA %q", removed[0].Subject.CommonName)
	}
	return nil
}

// keepsCAFiles reports whether the plan leaves the host's CA files unchanged.
func (p *plan) keepsCAFiles(h *hostState) bool {
	return h.stage == stageJoined && bytes.Equal(p.rawDocument, h.document) && !p.resetsRoots
}

// retireRoots records the roots and listener CAs that the host will no longer trust once the plan is
// applied.
func (h *hostState) retireRoots(p *plan) error {
	if p.keepsCAFiles(h) {
		return nil
	}
	history, err := h.readRootHistory()
	if err != nil {
		return err
	}
	if err := trust.RetireDocument(h.dir.joinDirPath(), h.document, x509util.Subtract(history.listenerCAs, p.document.ServerCAs())); err != nil {
		return err
	}
	return trust.RetireRoots(h.dir.joinDirPath(), x509util.Subtract(slices.Concat(history.currentRoots, history.originalRoots), p.document.Roots()))
}
