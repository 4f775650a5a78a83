// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"regexp"
	"slices"
	"testing"
)

func TestSplitLinesFindsEveryTerminator(t *testing.T) {
	pythonLinePattern := regexp.MustCompile(`[^\r\n]*(?:\r\n?|\n)|[^\r\n]+`)
	// Compare every string of up to six bytes that consists of a letter, the terminators and invalid UTF-8.
	var compare func(text string)
	compare = func(text string) {
		if got, want := splitLines(text), pythonLinePattern.FindAllString(text, -1); !slices.Equal(got, want) {
			t.Fatalf("%q: got %q, want %q", text, got, want)
		}
		if len(text) == 6 {
			return
		}
		for _, next := range []string{"a", "\r", "\n", "\xff"} {
			compare(text + next)
		}
	}
	compare("")
}
