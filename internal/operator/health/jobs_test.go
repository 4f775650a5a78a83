// SPDX-License-Identifier: Apache-2.0

package health

import (
	"testing"

	"funlab.casa/omen/internal/operator/jobs"
)

func TestGapsAreNotes(t *testing.T) {
	f := newFixture(t)
	before := len(Assess(f.Snapshot, f.file).Findings)
	f.Gaps.Value = jobs.Gaps{Alert: true, Copy: true, AutoUnseal: true}
	if r := Assess(f.Snapshot, f.file); !r.OK || r.Healthy != 1 || len(r.Findings) != before+3 {
		t.Errorf("got %+v, want a healthy report with three more findings", r)
	}
}
