// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/must"
)

// command runs omen as a person types it.
func command(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs strings.Builder
	code = run(t.Context(), args, strings.NewReader(""), &out, &errs)
	return code, out.String(), errs.String()
}

func TestNoCoreDump(t *testing.T) {
	must.OK(t, unix.Prctl(unix.PR_SET_DUMPABLE, 1, 0, 0, 0))
	command(t, "version")
	if dumpable, err := unix.PrctlRetInt(unix.PR_GET_DUMPABLE, 0, 0, 0, 0); err != nil || dumpable != 0 {
		t.Errorf("dumpable is %d, %v", dumpable, err)
	}
}

func TestCommandLine(t *testing.T) {
	for _, c := range []struct {
		args      []string
		code      int
		out, errs string
	}{
		{[]string{"version"}, 0, "omen dev\n", ""},
		{[]string{"version", "--output", "json"}, 0, `"version": "dev"`, ""},
		{[]string{"--help"}, 0, "version", ""},
		{[]string{"frobnicate"}, exitUsage, "", "frobnicate\nomen: hint: omen --help"},
	} {
		code, out, errs := command(t, c.args...)
		if code != c.code || !strings.Contains(out, c.out) || !strings.Contains(errs, c.errs) {
			t.Errorf("omen %s: exit code %d, %q, %q", strings.Join(c.args, " "), code, out, errs)
		}
	}
}
