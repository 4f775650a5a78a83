// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/operator/runtimepolicy"
	"funlab.casa/omen/internal/shared/keylimestate"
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

func TestCheckOfAdditionsUsesHostsOwnPolicy(t *testing.T) {
	binding := &keylimestate.Binding{TPMID: "sha256-ab"}
	for name, tc := range map[string]struct {
		settings     *keylimestate.Settings
		policy, want string
	}{
		"default additions": {&keylimestate.Settings{Programs: true}, "omen-local", "omen-host-ab"},
		"named additions":   {&keylimestate.Settings{Programs: true, Policy: "base"}, "base", "omen-host-ab"},
		"another policy":    {&keylimestate.Settings{Programs: true}, "base", "base"},
		"named policy":      {&keylimestate.Settings{Policy: "base"}, "base", "base"},
		"added by hand":     {nil, "base", "base"},
	} {
		if got := policyToCheck(tc.policy, keylimestate.Record{Settings: tc.settings, Binding: binding}); got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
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
