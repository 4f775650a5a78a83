// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestOnlyOwnUnusedMetricsFileIsRemoved(t *testing.T) {
	for name, tc := range map[string]struct {
		content       string
		first, second Output
		wantKept      bool
	}{
		"renamed":       {MetricsMarker, Output{Target: "/a.prom"}, Output{Target: "/b.prom"}, false},
		"turned off":    {MetricsMarker, Output{Target: "/a.prom"}, Output{}, false},
		"in use":        {MetricsMarker, Output{Target: "/a.prom"}, Output{"/a.prom", "full"}, true},
		"never written": {MetricsMarker, Output{"/a.prom", "full"}, Output{}, true},
		"replaced":      {"other 1\n", Output{Target: "/a.prom"}, Output{}, true},
	} {
		root := t.TempDir()
		writeFileWithParents(t, root+"/a.prom", tc.content)
		newAgentWithStateDir(root).RecordMetrics(Output{}, tc.first)
		newAgentWithStateDir(root).RecordMetrics(Output{}, tc.second)
		if kept := fileExists(root + "/a.prom"); kept != tc.wantKept {
			t.Errorf("%s: the file is kept: %t", name, kept)
		}
	}
}

// Each reconcile pass records the metrics, so any other request for a pass would repeat forever.
func TestOnlySavedChangeOfOutputsRequestsPass(t *testing.T) {
	a := newAgentWithStateDir(t.TempDir())
	requests := 0
	a.OnCheckInNews = func() { requests++ }
	failed := Output{"address", "in use"}
	a.RecordMetrics(failed, Output{})
	a.RecordMetrics(failed, Output{})
	must.OK(t, os.RemoveAll(a.tpm.StateDir))
	writeFileWithParents(t, a.tpm.StateDir, "")
	a.RecordMetrics(failed, Output{})
	if requests != 1 {
		t.Errorf("%d passes were requested", requests)
	}
}
