// SPDX-License-Identifier: Apache-2.0

package testenv

import (
	"flag"
	"strconv"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestSkipReasonNamesPrerequisite(t *testing.T) {
	original := strconv.FormatBool(testing.Short())
	t.Cleanup(func() { must.OK(t, flag.Set("test.short", original)) })
	for _, tc := range []struct{ short, program, want string }{
		{"false", "sh", ""},
		{"false", "no-such-program", "needs no-such-program: run sudo make setup"},
		{"true", "sh", "needs sh, and -short is set"},
	} {
		must.OK(t, flag.Set("test.short", tc.short))
		if got := SkipReason(Program(tc.program)); got != tc.want {
			t.Errorf("%s with -short=%s: got %q, want %q", tc.program, tc.short, got, tc.want)
		}
	}
}
