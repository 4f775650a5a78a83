// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/operator/runtimepolicy"
)

func TestPolicyReportEscapesNames(t *testing.T) {
	var output strings.Builder
	printPolicyReport(&output, runtimepolicy.Report{Policy: "base", Entries: 2, Partial: true, Missing: []allowlist.Missing{{Name: "/\x1b[2J\u0430", Reason: "unlisted"}}})
	for _, want := range []string{`"/\x1b[2J\u0430"`, "1 of 2 entries in a part of the host's unverified"} {
		if !strings.Contains(output.String(), want) {
			t.Errorf("%q lacks %q", output.String(), want)
		}
	}
}

func TestPolicyReportExplainsBootAggregate(t *testing.T) {
	for name, want := range map[string]bool{"boot_aggregate": true, "/usr/bin/true": false} {
		var output strings.Builder
		printPolicyReport(&output, runtimepolicy.Report{Missing: []allowlist.Missing{{Name: name, Reason: "changed"}}})
		if strings.Contains(output.String(), bootAggregateHint) != want {
			t.Errorf("%s: got %q", name, &output)
		}
	}
}
