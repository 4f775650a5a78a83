// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"testing"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/must"
)

func TestReportSeparatesLocalRootsFromSuccessors(t *testing.T) {
	pki, f := newFakePKI(t)
	f.config.OpenBao.CAFile = f.pinCAs(filepath.Join(joindoc.DirName, "openbao-ca.pem"), pki.roots[0])
	writeFileWithParents(t, filepath.Join(filepath.Dir(f.config.OpenBao.CAFile), joindoc.FileName), "{}")
	pki.announceNewRoot()
	f.renew()
	r := f.buildReport(f.State())
	if len(r.Roots) != 3 || !slices.Equal(r.LocalRoots, []string{report.Digest(pki.clients.Raw)}) {
		t.Errorf("of the roots %q, %q are local", r.Roots, r.LocalRoots)
	}

	f.pinCAs("root.pem", pki.roots[0], pki.clients)
	if local := f.buildReport(f.State()).LocalRoots; local == nil || len(local) > 0 {
		t.Errorf("got %#v, want an empty list", local)
	}
}

func TestReportDropsOnlyWhatPluginRejects(t *testing.T) {
	for name, tc := range map[string]struct {
		knowsLocalRoots        bool
		settings, wantSettings int
	}{
		"current plugin":    {knowsLocalRoots: true, settings: 1, wantSettings: 1},
		"older plugin":      {settings: 1, wantSettings: 1},
		"too many settings": {knowsLocalRoots: true, settings: 1000},
	} {
		a := newAgentWithStateDir(t.TempDir())
		a.config = new(config.Config)
		session := a.connectTo(t, func(w http.ResponseWriter, req *http.Request) {
			body, _ := io.ReadAll(req.Body)
			r, err := report.Decode(body)
			if err != nil || r.LocalRoots != nil && !tc.knowsLocalRoots {
				writeError(w, http.StatusBadRequest, "report is invalid")
				return
			}
			if len(r.Settings) != tc.wantSettings || (r.LocalRoots != nil) != tc.knowsLocalRoots {
				t.Errorf("%s: stored %s", name, body)
			}
			fmt.Fprint(w, `{"data":{}}`)
		})
		r := &report.Report{Version: "v1", LocalRoots: []string{}, Settings: slices.Repeat([]report.Setting{{Key: "key"}}, tc.settings)}
		must.OK(t, a.sendReport(t.Context(), session, r))
	}
}
