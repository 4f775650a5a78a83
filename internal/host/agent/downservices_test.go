// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
)

func TestRepairRetriesOnlyWhileServiceIsDown(t *testing.T) {
	for name, tc := range map[string]struct{ down, missingUnit, wantRetry bool }{
		"recovers":       {true, false, false},
		"cannot start":   {true, true, true},
		"was never down": {false, true, false},
	} {
		a, root := newAgentWithTenant(t)
		if tc.down {
			journal := record.Journal{Version: record.JournalVersion, From: 1, To: 2, Adopted: record.None, Services: []string{keylime.Verifier}}
			text := must.Get(json.Marshal(journal))(t)
			must.OK(t, os.WriteFile(filepath.Join(root, install.DefaultStateDir, "keylime", record.JournalName), text, 0o600))
		}
		if tc.missingUnit {
			verifier := verifierCert("")
			verifier.Service.Unit = "missing.service"
			a.config.Certificates = append(a.config.Certificates, verifier)
		}
		if s := a.repair(t.Context()); s.RecheckSoon != tc.wantRetry || (len(s.Down) > 0) != tc.wantRetry {
			t.Errorf("%s: %q are down, and a recheck is requested: %t", name, s.Down, s.RecheckSoon)
		}
	}
}
