// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/must"
)

// openTestTerminal returns a pseudo-terminal on which input has already been typed.
func openTestTerminal(t *testing.T, input string) *os.File {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	must.OK(t, err)
	t.Cleanup(func() { _ = master.Close() })
	must.OK(t, unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN)
	must.OK(t, err)
	tty, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|unix.O_NOCTTY, 0)
	must.OK(t, err)
	t.Cleanup(func() { _ = tty.Close() })
	_, err = master.WriteString(input)
	must.OK(t, err)
	return tty
}

func TestConfirm(t *testing.T) {
	for _, tc := range []struct {
		input string
		want  error
	}{{"y\n", nil}, {"YES\n", nil}, {"n\n", errDeclined}, {"\n", errDeclined}, {"yikes\n", errDeclined}, {"\x04", errDeclined}} {
		var prompt strings.Builder
		s := &session{ctx: t.Context(), stdin: openTestTerminal(t, tc.input), stderr: &prompt}
		if err := s.confirm(false, "Continue?"); !errors.Is(err, tc.want) || prompt.String() != "Continue? [y/N] " {
			t.Errorf("%q typed: %v, after %q", tc.input, err, prompt.String())
		}
	}
	s := &session{ctx: t.Context(), stdin: strings.NewReader("y\n"), stderr: new(strings.Builder)}
	if err := s.confirm(false, "Continue?"); !errors.Is(err, errUsage) {
		t.Errorf("no terminal: %v", err)
	}
	if err := s.confirm(true, "Continue?"); err != nil {
		t.Errorf("with --yes: %v", err)
	}
}
