// SPDX-License-Identifier: Apache-2.0

package bom

import "testing"

func TestDecode(t *testing.T) {
	for text, want := range map[string]string{
		"":                      "",
		"a":                     "a",
		"a\xff":                 "a\xff",
		"\ufeff":                "",
		"\ufeffa\xff":           "a\xff",
		"\xff\xfea\x00\xe4\x00": "aä",
		"\xfe\xff\x00a\x00\xe4": "aä",
		"\xff\xfea\x00b":        "a\ufffd",
	} {
		if got := string(Decode([]byte(text))); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}
