// SPDX-License-Identifier: Apache-2.0

package sysquery

import (
	"context"
	"errors"
	"io/fs"
	"strings"
	"testing"
	"time"
)

func TestRun(t *testing.T) {
	t.Setenv("SECRET", "x")
	if text, err := Run(t.Context(), "/usr/bin/env"); err != nil || strings.Contains(text, "SECRET") || !strings.Contains(text, "LC_ALL=C") {
		t.Errorf("%q, %v", text, err)
	}
	if _, err := Run(t.Context(), "/bin/sh", "-c", "exit 3"); err == nil {
		t.Error("a failure is none")
	}
}

// An answer without an end, and one that does not come, are errors soon.
func TestBounds(t *testing.T) {
	begin := time.Now()
	if _, err := Run(t.Context(), "/usr/bin/yes"); err == nil || !strings.Contains(err.Error(), "more than 64 KiB") {
		t.Errorf("no end: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := Run(ctx, "/bin/sh", "-c", "sleep 60"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("no answer: %v", err)
	}
	if took := time.Since(begin); took >= timeout {
		t.Errorf("took %v", took)
	}
}

func TestNames(t *testing.T) {
	if lines, err := Names(t.Context(), "passwd", "root"); err != nil || len(lines) != 1 || !strings.HasPrefix(lines[0], "root:") {
		t.Errorf("%q, %v", lines, err)
	}
	for _, name := range []string{"", "--help", "no-such-user", "a\nb"} {
		if lines, err := Names(t.Context(), "passwd", name); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%q: %q, %v", name, lines, err)
		}
	}
}

func TestAddresses(t *testing.T) {
	found, err := Addresses(t.Context(), "localhost")
	if err != nil || len(found) == 0 || !found[0].IsLoopback() {
		t.Errorf("localhost: %v, %v", found, err)
	}
	noName := strings.Repeat("x", 64) // too long for DNS, so that no name server is asked
	for _, host := range []string{"", "--help", noName} {
		if found, err := Addresses(t.Context(), host); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%q: %v, %v", host, found, err)
		}
	}
}
