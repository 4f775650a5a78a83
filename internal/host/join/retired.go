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
	pinned []*x509.Certificate // in its CA files now
	joined []*x509.Certificate // in the document that it joined with
}

// readRootHistory returns an empty history for a host that has not joined.
func (h *found) readRootHistory() (rootHistory, error) {
	if h.stage != joined {
		return rootHistory{}, nil
	}
	document, err := joindoc.Parse(h.document)
	if err != nil {
		return rootHistory{}, err
	}
	files, err := h.authorities(&plan{document: document, source: h.document})
	if err != nil {
		return rootHistory{}, err
	}
	history := rootHistory{joined: rootsOf(document)}
	for _, name := range []string{pkiRoot, clientsRoot} {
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

// except returns the certificates of all that are not in others.
func except(all, others []*x509.Certificate) []*x509.Certificate {
	return slices.DeleteFunc(slices.Clone(all), func(c *x509.Certificate) bool { return slices.ContainsFunc(others, c.Equal) })
}

// lacksNamedRoot reports whether the command names a root that this host does not pin. If the CA
// files cannot be read, it returns true, so that planning reports the error.
func (j *Join) lacksNamedRoot(h *found) bool {
	if h.stage != joined || len(j.TrustRoots) == 0 {
		return false
	}
	history, err := h.readRootHistory()
	return err != nil || slices.ContainsFunc(j.TrustRoots, func(fingerprint string) bool {
		return !slices.ContainsFunc(history.pinned, func(root *x509.Certificate) bool { return report.Digest(root.Raw) == fingerprint })
	})
}

// checkRoots refuses a plan that would trust a retired root which the command does not name.
func (j *Join) checkRoots(h *found, p *plan) error {
	offered := rootsOf(p.document)
	for _, fingerprint := range j.TrustRoots {
		if !slices.ContainsFunc(offered, func(root *x509.Certificate) bool { return report.Digest(root.Raw) == fingerprint }) {
			return errhint.Errorf("compare it with the fingerprints that the operator sees in omen ca", "--trust-root: the join document has no root with the SHA-256 %s", fingerprint)
		}
	}
	if h.stage != joined || p.keepsRoots(h) {
		return nil
	}
	history, err := h.readRootHistory()
	if err != nil {
		return err
	}
	retired, err := trust.RetiredRoots(h.place.folder())
	if err != nil {
		return err
	}
	for _, root := range except(offered, history.pinned) {
		fingerprint := report.Digest(root.Raw)
		wasRetired := slices.Contains(retired, fingerprint) || slices.ContainsFunc(history.joined, root.Equal)
		if wasRetired && !slices.Contains(j.TrustRoots, fingerprint) {
			return errhint.Errorf("if OpenBao was restored from a snapshot and the key of that root is safe, add to the command: --trust-root "+fingerprint,
				"the join document has the root %q, which this host has retired", root.Subject.CommonName)
		}
	}
	return nil
}

// keepsRoots reports whether the host's CA files stay as they are.
func (p *plan) keepsRoots(h *found) bool {
	return h.stage == joined && bytes.Equal(p.source, h.document) && !p.resetsRoots
}

// retireRoots records the roots that the host no longer trusts once a plan is applied.
func (h *found) retireRoots(p *plan) error {
	if p.keepsRoots(h) {
		return nil
	}
	history, err := h.readRootHistory()
	if err != nil {
		return err
	}
	return trust.RetireRoots(h.place.folder(), except(slices.Concat(history.pinned, history.joined), rootsOf(p.document)))
}
