// SPDX-License-Identifier: Apache-2.0

package program

import (
	"slices"
	"strings"
	"testing"
)

func TestKeylimeArgsRoundTrip(t *testing.T) {
	args := []string{
		"keylime-push-agent", "keylime:registrar=fd00::1", "keylime:verifier=spire.example.test",
		"keylime:mode=push", "keylime:agent_version=0.2.8+96", "no-keylime:address",
	}
	programs, extras, err := SplitArgs(args)
	if err != nil || len(programs) > 0 || !slices.Equal(FormatExtras(extras), args) {
		t.Errorf("got %v, %v, %v", programs, extras, err)
	}
}

func TestInvalidKeylimeArgsAreRejected(t *testing.T) {
	for args, want := range map[string]string{
		"keylime:port=1":                      `unknown Keylime setting "port"`,
		"keylime:registrar":                   "invalid Keylime registrar",
		"keylime:registrar=10.0.0.1:8890":     "invalid Keylime registrar",
		"keylime:registrar=10.0.0.256":        "invalid Keylime registrar",
		"keylime:registrar=0.0.0.0":           "invalid Keylime registrar",
		"keylime:verifier=fe80::1%eth0":       "invalid Keylime verifier",
		"keylime:address=a.test\"\nport=\"1":  "invalid Keylime address",
		"keylime:address=a.test\n":            "invalid Keylime address",
		"keylime:mode=both":                   "invalid Keylime mode",
		"keylime:agent_version=0.2.8":         "too old",
		"no-keylime:mode=push":                "no-keylime:mode takes no value",
		"keylime:mode=push keylime:mode=pull": "contradicts",
		"keylime:mode=push no-keylime:mode":   "contradicts",
	} {
		if _, _, err := SplitArgs(strings.Split(args, " ")); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", args, err, want)
		}
	}
}
