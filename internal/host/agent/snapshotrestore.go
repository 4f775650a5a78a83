// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"

	"funlab.casa/omen/internal/host/bao"
)

// resendReportAfterRestore resends the last report if OpenBao appears to have been restored from a
// snapshot. It detects a restore by OpenBao having no record of a certificate in that report.
//
// A restore brings back an older report of this host, and the agent would not normally resend an
// unchanged report. The resent report contains a serial number that OpenBao does not know, which
// lets "omen status" detect the restore.
func (a *Agent) resendReportAfterRestore(ctx context.Context, session *bao.Session) error {
	last := a.loadState().Reported.Report
	if last == nil || last.Document == "" { // skip hosts that did not join: their manually created PKI roles may not store certificates
		return nil
	}
	for _, c := range a.config.Certificates {
		installed, _ := last.Find(reportedName(&c))
		if installed.Serial == "" {
			continue
		}
		// Certificates are renewed together, so checking the first certificate is enough.
		stored, err := a.bao.HasCertificate(ctx, cmp.Or(c.Path, a.config.PKI.Path), installed.Serial)
		if err == nil && !stored {
			return a.sendReport(ctx, session, last)
		}
		// A lookup error is ignored, because the next check-in repeats the lookup.
		return nil
	}
	return nil
}
