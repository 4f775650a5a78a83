// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"crypto/x509"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/x509util"
)

// SecondCARoots returns the fingerprints of the roots of the PKI mounts outside the fleet from which a joined
// host has a certificate. It stands in for the local roots that the reports of earlier releases lack. It sends
// no request if the host trusts only known roots, and omits a root if a request fails.
//
// An attacker who has planted a root may also be able to put it into a mount, with a role for the host. A mount
// therefore counts only if the host's policy names it, and it accounts for only one root.
func SecondCARoots(bao *openbao.Client, h openbao.Host, known []string) (roots []string) {
	if h.Report == nil || h.Report.Document == "" {
		return nil
	}
	if h.Report.LocalRoots != nil || len(lists.Subtract(h.Report.Roots, known...)) == 0 {
		return nil
	}
	for _, mount := range secondCAMounts(bao.Child(), h) {
		if found := rootsOfIssuer(bao.Child().Chain(mount, "default")); len(found) == 1 {
			roots = append(roots, found[0])
		}
	}
	return lists.Subtract(roots, h.Report.SystemRoots...) // the system trust store gets only the fleet's roots
}

// secondCAMounts returns the mounts of a host's installed certificates, except those in its join document.
func secondCAMounts(bao *openbao.Client, h openbao.Host) (mounts []string) {
	document := bao.Document(h.Report.Document)
	if document == nil {
		return nil
	}
	rules := bao.Policy(attest.HostPolicy(h.Name))
	for _, cert := range h.Report.Certificates {
		var granted []string
		for _, rule := range rules {
			if mount, found := strings.CutSuffix(rule.Path, "/sign/"+h.Name+"."+cert.Name); found && rule.AllowsWrite() {
				granted = lists.Union(granted, mount)
			}
		}
		// While a fleet moves to a different CA, the policy grants a certificate in two mounts.
		if cert.Serial != "" && len(granted) == 1 {
			mounts = lists.Union(mounts, granted[0])
		}
	}
	return lists.Subtract(mounts, openbao.Fleet{Document: *document}.Mounts()...)
}

// rootsOfIssuer returns the fingerprints of the roots to which the first CA of a chain leads.
func rootsOfIssuer(chain []*x509.Certificate) (roots []string) {
	for _, ca := range chain {
		if x509util.IsSelfSignedCA(ca) && joindoc.ChainsTo(chain[0], ca, chain) {
			roots = lists.Union(roots, x509util.Fingerprint(ca))
		}
	}
	return roots
}
