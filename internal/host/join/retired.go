// SPDX-License-Identifier: Apache-2.0

package join

import (
	"bytes"
	"crypto/x509"
	"slices"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/pemutil"
)

// A root may have been retired because its key was stolen, and a restored OpenBao publishes it
// again. So a joined host trusts a root that it has dropped only if the join command names the
// root's fingerprint.

// rootHistory is what a joined host knows about its roots.
type rootHistory struct {
	pinned     []*x509.Certificate // in its CA files now
	inDocument []*x509.Certificate // in the document that it joined with
}

// readRootHistory returns an empty history for a host that has not joined.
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
	history := rootHistory{inDocument: rootsOf(document)}
	for _, name := range []string{pkiRootName, clientsRootName} {
		roots, _ := pemutil.Certificates([]byte(files[name])) // authorities replaces a damaged file
		history.pinned = append(history.pinned, roots...)
	}
	return history, nil
}

func rootsOf(d *joindoc.Document) (roots []*x509.Certificate) {
	for _, mount := range d.PKIs() {
		roots = append(roots, mount.Roots()...)
	}
	return roots
}

// subtractCerts returns the certificates of all that are not in others.
func subtractCerts(certs, excluded []*x509.Certificate) []*x509.Certificate {
	return slices.DeleteFunc(slices.Clone(certs), func(c *x509.Certificate) bool { return slices.ContainsFunc(excluded, c.Equal) })
}

// hasUnpinnedTrustRoot reports whether the command names a root that this host does not pin. If the CA
// files cannot be read, it returns true, so that planning reports the error.
func (j *Join) hasUnpinnedTrustRoot(h *hostState) bool {
	if h.stage != stageJoined || len(j.TrustRoots) == 0 {
		return false
	}
	history, err := h.readRootHistory()
	return err != nil || slices.ContainsFunc(j.TrustRoots, func(fingerprint string) bool {
		return !slices.ContainsFunc(history.pinned, func(root *x509.Certificate) bool { return report.Digest(root.Raw) == fingerprint })
	})
}

// checkRoots refuses a plan that would trust a retired root which the command does not name.
func (j *Join) checkRoots(h *hostState, p *plan) error {
	offered := rootsOf(p.document)
	for _, fingerprint := range j.TrustRoots {
		if !slices.ContainsFunc(offered, func(root *x509.Certificate) bool { return report.Digest(root.Raw) == fingerprint }) {
			return errhint.Errorf("compare it with the fingerprints that the operator sees in omen ca", "--trust-root: the join document has no root with the SHA-256 %s", fingerprint)
		}
	}
	if h.stage != stageJoined || p.keepsRoots(h) {
		return nil
	}
	history, err := h.readRootHistory()
	if err != nil {
		return err
	}
	retired, err := trust.RetiredRoots(h.dir.joinDirPath())
	if err != nil {
		return err
	}
	for _, root := range subtractCerts(offered, history.pinned) {
		fingerprint := report.Digest(root.Raw)
		wasRetired := slices.Contains(retired, fingerprint) || slices.ContainsFunc(history.inDocument, root.Equal)
		if wasRetired && !slices.Contains(j.TrustRoots, fingerprint) {
			return errhint.Errorf("if OpenBao was restored from a snapshot and the key of that root is safe, add to the command: --trust-root "+fingerprint,
				"the join document has the root %q, which this host has retired", root.Subject.CommonName)
		}
	}
	return nil
}

// keepsRoots reports whether the host's CA files stay as they are.
func (p *plan) keepsRoots(h *hostState) bool {
	return h.stage == stageJoined && bytes.Equal(p.rawDocument, h.document) && !p.resetsRoots
}

// retireRoots records the roots that the host no longer trusts once a plan is applied.
func (h *hostState) retireRoots(p *plan) error {
	if p.keepsRoots(h) {
		return nil
	}
	history, err := h.readRootHistory()
	if err != nil {
		return err
	}
	return trust.RetireRoots(h.dir.joinDirPath(), subtractCerts(slices.Concat(history.pinned, history.inDocument), rootsOf(p.document)))
}
