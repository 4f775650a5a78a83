// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/testutil/must"
)

func TestCompareReportsWhatItCannotSee(t *testing.T) {
	policy := allowlist.Policy{Excludes: []string{"(?!/usr)"}}
	if _, err := compare(t.Context(), "base", policy, keylimeapi.Log{}); err == nil {
		t.Error("an empty log passes")
	}
	got := must.Get(compare(t.Context(), "base", policy, keylimeapi.Log{Text: "x", Gap: "gap"}))(t)
	if !got.Partial || len(got.Warnings) != 2 {
		t.Errorf("got %+v", got)
	}
}

func TestCompareLimitsMissingEntries(t *testing.T) {
	for lines, wantPartial := range map[int]bool{allowlist.MaxMissing: false, allowlist.MaxMissing + 1: true} {
		report, err := compare(t.Context(), "base", allowlist.Policy{}, keylimeapi.Log{Text: strings.Repeat("x\n", lines)})
		if err != nil || len(report.Missing) != allowlist.MaxMissing || report.Partial != wantPartial {
			t.Errorf("%d lines: %d rows, partial: %t, error: %v", lines, len(report.Missing), report.Partial, err)
		}
	}
}
