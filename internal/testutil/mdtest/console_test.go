// SPDX-License-Identifier: Apache-2.0

package mdtest

import (
	"slices"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// TestParseExchanges checks that a command continues after a backslash and through a here document,
// and that all other lines are output.
func TestParseExchanges(t *testing.T) {
	const text = "spire# one \\\n    two\nshown\n\nmore\nauth# cat > f <<'E'\n{ \\\nspire# no prompt\nE\nspire# three\n"
	got, err := ParseExchanges(text)
	must.OK(t, err)
	want := []Exchange{
		{"spire", "one \\\n    two", "shown\n\nmore"},
		{"auth", "cat > f <<'E'\n{ \\\nspire# no prompt\nE", ""},
		{"spire", "three", ""},
	}
	if !slices.Equal(got, want) {
		t.Errorf("found %q, want %q", got, want)
	}
	if _, err := ParseExchanges("shown before anything was typed\n"); err == nil {
		t.Error("a block without a prompt was accepted")
	}
}

func TestDiffOutput(t *testing.T) {
	for name, tc := range map[string]struct {
		sample, output string
		wantMatch      bool
	}{
		"equal":                            {"host  spire\ngeneration 1", "host   spire\ngeneration   1\n", true},
		"different word":                   {"host spire", "host auth", false},
		"different number":                 {"generation 1", "generation 2", false},
		"missing line":                     {"a\nb", "a", false},
		"extra line":                       {"a", "a\nb", false},
		"extra word":                       {"a", "a b", false},
		"no output":                        {"a", "", false},
		"lines left out":                   {"…\nSealed false\n…", "Type shamir\nSealed false\nTotal 2", true},
		"none left out":                    {"…\nSealed false\n…", "Sealed false", true},
		"different line between wildcards": {"…\nSealed false\n…", "Type shamir\nSealed true\nTotal 2", false},
		"more after the end":               {"…\nSealed false", "Sealed false\nTotal 2", false},
		"words left out":                   {"error: install: …", "error: install: something else", true},
		"other words before":               {"error: install: …", "error: probe: something else", false},
		"wildcard in word":                 {"tpm/ auth_tpm_…", "tpm/ auth_tpm_0f6c", true},
		"different prefix before wildcard": {"tpm/ auth_tpm_…", "tpm/ auth_jwt_0f6c", false},
		"wildcard after hex digits":        {"sha256-2a49…", "sha256-9b3b", true},
		"a serial":                         {"x 0f:1e:2d:3c:4b:5a:69:78:87:96:a5", "x 1f:1e:2d:3c:4b:5a:69:78:87:96:a5", true},
		"no serial":                        {"x 0f:1e:2d:3c:4b:5a:69:78:87:96:a5", "x none", false},
		"a date":                           {"until 2026-11-25 04:20:11 UTC", "until 2027-01-02 03:04:05 UTC", true},
		"no date":                          {"until 2026-11-25", "until tomorrow", false},
	} {
		t.Run(name, func(t *testing.T) {
			if diffs := DiffOutput(tc.sample, tc.output); (len(diffs) == 0) != tc.wantMatch {
				t.Errorf("%q matches %q: %t, %v", tc.sample, tc.output, !tc.wantMatch, diffs)
			}
		})
	}
}
