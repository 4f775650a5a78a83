// SPDX-License-Identifier: Apache-2.0

package lazyregexp

import "testing"

func TestMatchStringAppliesPattern(t *testing.T) {
	pattern := New(`^[a-z]{1,3}$`)
	for text, want := range map[string]bool{"a": true, "abc": true, "": false, "abcd": false, "A": false} {
		if got := pattern.MatchString(text); got != want {
			t.Errorf("MatchString(%q) = %t, want %t", text, got, want)
		}
	}
}

// TestPatternIsCompiledOnFirstUse uses an invalid pattern, whose panic shows when it is compiled.
func TestPatternIsCompiledOnFirstUse(t *testing.T) {
	pattern := New(`(`)
	defer func() {
		if recover() == nil {
			t.Error("MatchString accepted an invalid pattern")
		}
	}()
	pattern.MatchString("")
}
