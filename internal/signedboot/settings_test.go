// SPDX-License-Identifier: Apache-2.0

package signedboot

import (
	"slices"
	"strings"
	"testing"
)

func TestSettingsCheckRejectsInvalidEntries(t *testing.T) {
	for name, tc := range map[string]struct {
		settings Settings
		want     string
	}{
		"short signer":     {Settings{Signers: []string{"sha256-00"}}, "the signer"},
		"leading wildcard": {Settings{Options: []string{"*"}}, "the option"},
		"space":            {Settings{Options: []string{"a b"}}, "the option"},
		"too many signers": {Settings{Signers: slices.Repeat([]string{microsoft2011}, MaxSettings+1)}, "more than"},
		"too many options": {Settings{Options: slices.Repeat([]string{"ro"}, MaxSettings+1)}, "more than"},
	} {
		if err := tc.settings.Check(); err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: got %v, want %q", name, err, tc.want)
		}
	}
	if err := (Settings{Signers: []string{microsoft2011}, Options: []string{"pages=*"}}).Check(); err != nil {
		t.Error(err)
	}
}

// FuzzOptionFilter checks that a valid setting hides only the options that it names.
func FuzzOptionFilter(f *testing.F) {
	f.Add("pages=*", "ro pages=1 pages=1\tsingle quiet")
	f.Add("a|.*", "single")
	f.Add(`(\*`, `(\ "`)
	f.Add("*", "single")
	f.Fuzz(func(t *testing.T, pattern, commandLine string) {
		s := Settings{Options: []string{pattern}}
		if s.Check() != nil {
			return
		}
		prefix, _, _ := strings.Cut(pattern, "*")
		all := Settings{}.optionFilter()(commandLine)
		for _, hidden := range without(all, s.optionFilter()(commandLine)) {
			if prefix == "" || !strings.HasPrefix(hidden, prefix) || escape(hidden) != hidden {
				t.Errorf("%q hides %q", pattern, hidden)
			}
		}
	})
}
