// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"slices"

	"funlab.casa/omen/internal/host/bao"
)

// lookUpCertificates asks OpenBao about the installed certificates, and saves which are revoked.
//
// If OpenBao has no record of a certificate, it may have been restored from a snapshot, which has an
// older report of this host. lookUpCertificates then resends the last report, whose unknown serial number
// lets "omen status" detect the restore.
func (a *Agent) lookUpCertificates(ctx context.Context, session *bao.Session) error {
	saved := a.loadState()
	last := saved.Reported.Report
	current := cmp.Or(a.nextReport(ctx), last)
	var revoked []string
	isMissing := false
	isFirst := true
	for _, c := range a.config.Certificates {
		installed, _ := current.Find(reportedName(&c))
		if installed.Serial == "" {
			continue
		}
		record, err := a.bao.LookUpCertificate(ctx, cmp.Or(c.Path, a.config.PKI.Path), installed.Serial)
		if err != nil { // the next check-in repeats the lookup
			a.log.Debug("cannot look up a certificate", "certificate", c.Name, "error", err)
		}
		if isFirst { // certificates are renewed together, and a later role may have no_store
			isMissing = err == nil && !record.Stored
			isFirst = false
		}
		if record.Revoked || slices.Contains(saved.Revoked, installed.Serial) {
			revoked = append(revoked, installed.Serial)
		}
	}
	if !slices.Equal(revoked, saved.Revoked) {
		a.saveCheckInNews(func(saved *stateFile) { saved.Revoked = revoked })
	}
	// The PKI roles of a host that did not join may not store certificates.
	if isMissing && last != nil && last.Document != "" {
		return a.sendReport(ctx, session, last)
	}
	return nil
}
