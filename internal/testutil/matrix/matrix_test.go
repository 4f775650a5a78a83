// SPDX-License-Identifier: Apache-2.0

package matrix

import "testing"

func TestSample(t *testing.T) {
	for _, tc := range []struct{ offset, rows, want string }{
		{"", "abcdefg", "abcdefg"},
		{"0", "abcdefg", "adg"},
		{"1", "abcdefg", "be"},
		{"65534", "abcdefg", "cf"},
		{"2", "ab", "a"},
		{"3", "ab", "b"},
		{"1", "", ""},
	} {
		t.Setenv(offsetEnv, tc.offset)
		if got := string(Sample([]byte(tc.rows), 3)); got != tc.want {
			t.Errorf("offset %q selects %q from %q, want %q", tc.offset, got, tc.rows, tc.want)
		}
	}
}

func TestInvalidOffsetDoesNotSelectNothing(t *testing.T) {
	for _, offset := range []string{"-1", "all"} {
		t.Run(offset, func(t *testing.T) {
			t.Setenv(offsetEnv, offset)
			defer func() {
				if recover() == nil {
					t.Error("the offset was accepted")
				}
			}()
			Includes(0, 3)
		})
	}
}
