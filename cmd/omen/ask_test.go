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

// terminal is a pseudo-terminal at which somebody types this.
func terminal(t *testing.T, typed string) *os.File {
	t.Helper()
	keyboard, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	must.OK(t, err)
	t.Cleanup(func() { _ = keyboard.Close() })
	must.OK(t, unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(keyboard.Fd()), unix.TIOCGPTN)
	must.OK(t, err)
	screen, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|unix.O_NOCTTY, 0)
	must.OK(t, err)
	t.Cleanup(func() { _ = screen.Close() })
	_, err = keyboard.WriteString(typed)
	must.OK(t, err)
	return screen
}

func TestAgree(t *testing.T) {
	for _, c := range []struct {
		typed string
		want  error
	}{{"y\n", nil}, {"YES\n", nil}, {"n\n", errDeclined}, {"\n", errDeclined}, {"yikes\n", errDeclined}, {"\x04", errDeclined}} {
		var asked strings.Builder
		j := &job{ctx: t.Context(), stdin: terminal(t, c.typed), stderr: &asked}
		if err := j.agree(false, "Continue?"); !errors.Is(err, c.want) || asked.String() != "Continue? [y/N] " {
			t.Errorf("%q typed: %v, after %q", c.typed, err, asked.String())
		}
	}
	j := &job{ctx: t.Context(), stdin: strings.NewReader("y\n"), stderr: new(strings.Builder)}
	if err := j.agree(false, "Continue?"); !errors.Is(err, errUsage) {
		t.Errorf("no terminal: %v", err)
	}
	if err := j.agree(true, "Continue?"); err != nil {
		t.Errorf("with --yes: %v", err)
	}
}
