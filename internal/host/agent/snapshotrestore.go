// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"

	"funlab.casa/omen/internal/host/bao"
)

// reportIfRestored sends the last report again if OpenBao has no record of a certificate in that
// report.
//
// Restoring an OpenBao snapshot also restores an older report of this host, and the agent normally
// sends only reports that have changed. The resent report contains a serial number that OpenBao has
// never issued, which lets omen status detect the restore.
func (a *Agent) reportIfRestored(ctx context.Context, session *bao.Session) error {
	last := a.loadState().Reported.Report
	if last == nil || last.Document == "" { // a manually created PKI role may not store certificates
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
		// After an error, the next check-in repeats the lookup.
		return nil
	}
	return nil
}
